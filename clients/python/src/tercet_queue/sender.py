"""Sends messages."""

import asyncio
import hashlib
import math
import re
import uuid
from datetime import timedelta

from pydantic_core import to_json
from typing_extensions import TypedDict, Unpack
from vercel.queue import Duration

from .client import FIRST_ATTEMPT, client, topic_path


class SendOptions(TypedDict, total=False):
    delay: Duration | None
    retention: Duration | None
    idempotency_key: str | None
    key: str | None
    debounce_key: str | None
    debounce_max_wait: Duration | None
    deployment: str | None


DURATIONS = {
    "delay": "Vqs-Delay-Seconds",
    "retention": "Vqs-Retention-Seconds",
    "debounce_max_wait": "Tercet-Debounce-Max-Wait-Seconds",
}
KEYS = {
    "idempotency_key": "Vqs-Idempotency-Key",
    "key": "Tercet-Key",
    "debounce_key": "Tercet-Debounce-Key",
    "deployment": "Vqs-Deployment-Id",
}


def send(topic: str, payload: object, **options: Unpack[SendOptions]) -> str | None:
    """Store a message, and return its ID, or None if another region deferred it.

    `bytes` and `str` are sent as they are, and anything else as JSON.
    """
    if isinstance(payload, bytes | bytearray | memoryview):
        body, media_type = bytes(payload), b"application/octet-stream"
    elif isinstance(payload, str):
        body, media_type = payload.encode(), b"text/plain; charset=utf-8"
    else:
        body, media_type = to_json(payload), b"application/json"
    headers = {"Content-Type": media_type}
    if options.get("idempotency_key") is None:  # with one, a retry is stored once
        options["idempotency_key"] = f"tercet-generated-{uuid.uuid4().hex}"
        headers[FIRST_ATTEMPT] = b"true"
    for name, value in options.items():
        if value is None:
            continue
        if name in DURATIONS:
            headers[DURATIONS[name]] = _seconds(value)
        elif name in KEYS:
            headers[KEYS[name]] = _key(value)
        else:
            raise TypeError(f"send() has no option {name!r}")
    return client().post(topic_path(topic), _message_id, content=body, headers=headers)


async def send_async(
    topic: str, payload: object, **options: Unpack[SendOptions]
) -> str | None:
    """Call `send` without blocking the event loop."""
    return await asyncio.to_thread(send, topic, payload, **options)


def _message_id(response: dict[str, str]) -> str | None:
    return None if "deferred" in response else response["messageId"]


def _key(value: object) -> bytes:
    """Return a key as UTF-8, or its hash if a header cannot hold it."""
    key = str(value).encode()
    if len(key) > 256 or re.search(rb"^ | $|[\x00-\x1f\x7f]", key):
        return hashlib.sha256(key).hexdigest().encode()
    return key


def _seconds(value: object) -> bytes:
    if isinstance(value, timedelta):
        value = value.total_seconds()
    if not isinstance(value, int | float):
        raise TypeError(f"{value!r} is neither a number of seconds nor a timedelta")
    return b"%d" % math.ceil(value)
