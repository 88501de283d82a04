"""Sends messages to a topic that has no type."""

from typing import Unpack

from pydantic_core import to_json

from . import backend, hooks
from .codec import keeps_aliases
from .outgoing import JSON, Outgoing, SendOptions
from .publish import MessageID


def send(
    topic: str, payload: object, **options: Unpack[SendOptions]
) -> MessageID | None:
    """Store a message, and return its ID, or None if another region deferred it.

    `bytes` and `str` are sent as they are, and anything else as JSON.
    """
    with hooks.around_send(topic) as headers:
        return backend.current.send(Outgoing(topic, *encode(payload), options, headers))


async def send_async(
    topic: str, payload: object, **options: Unpack[SendOptions]
) -> MessageID | None:
    """Like `send`, without blocking the event loop."""
    with hooks.around_send(topic) as headers:
        message = Outgoing(topic, *encode(payload), options, headers)
        return await backend.current.send_async(message)


def encode(payload: object) -> tuple[bytes, bytes]:
    """Return a payload's body and media type."""
    if isinstance(payload, bytes | bytearray | memoryview):
        return bytes(payload), b"application/octet-stream"
    if isinstance(payload, str):
        return payload.encode(), b"text/plain; charset=utf-8"
    return to_json(payload, by_alias=keeps_aliases(payload)), JSON
