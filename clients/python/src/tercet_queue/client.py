"""Makes HTTP requests to the cluster, with failover between its nodes."""

import logging
import os
import re
import ssl
import time
from collections.abc import Callable
from typing import Any, TypeVar
from urllib.parse import quote

import httpx2

BATCH_MAX = 100  # messages or leases in one request
REJECTED = {"unauthorized", "forbidden", "invalid_name"}
THROTTLED = {"concurrency_limit", "delivery_rate_limit", "paused", "unsettled_limit"}
# The errors of the network, and of a response that cannot be parsed.
NODE_FAILURES = (httpx2.HTTPError, OSError, ValueError, LookupError, TypeError)

T = TypeVar("T")
log = logging.getLogger("tercet")


class TercetError(Exception):
    """A failed request. If `outcome_unknown` is false, it had no effect."""

    code = ""  # empty if no node responded
    retryable = True
    outcome_unknown = True


def error_of(
    text: str, code: str, *, retryable: bool = False, unknown: bool = False
) -> TercetError:
    error = TercetError(text)
    error.code, error.retryable, error.outcome_unknown = code, retryable, unknown
    return error


def is_retryable(status: int) -> bool:
    return status in (408, 429) or (status >= 500 and status != 501)


class Backoff:
    """The pauses between the attempts at one operation."""

    def __init__(self, seconds: float = 15) -> None:
        self.seconds = seconds
        self.deadline: float | None = None
        self.pause = 0.025

    def after(self, error: TercetError, began: float) -> float:
        """Return the pause after an attempt, or raise its error if it was the last."""
        self.deadline = self.deadline or began + self.seconds
        self.pause = min(2 * self.pause, 1)
        if not error.retryable or time.monotonic() + self.pause > self.deadline:
            raise error
        return self.pause


class Client:
    def __init__(self) -> None:
        urls = os.environ.get("TERCET_URL", "http://127.0.0.1:7301")
        self.urls = [url.strip().rstrip("/") for url in urls.strip(", ").split(",")]
        if not all(re.fullmatch(r"https?://\S+", url) for url in self.urls):
            raise ValueError("TERCET_URL must be http(s) URLs, separated by commas")
        token = os.environ.get("TERCET_TOKEN", "").strip()
        if not re.fullmatch(r"[!-~]*", token):
            raise ValueError("TERCET_TOKEN has characters that no token has")
        ca = os.environ.get("TERCET_CA")
        self.options: dict[str, Any] = {
            "headers": {"Authorization": f"Bearer {token}"} if token else {},
            "verify": ssl.create_default_context(cafile=ca) if ca else True,
            "trust_env": False,
        }
        self.http = httpx2.Client(timeout=10, **self.options)

    def request(
        self,
        method: str,
        path: str,
        parse: Callable[[Any], T],
        retry_for: float = 15,
        **request: Any,
    ) -> T:
        """Make a request that is safe to repeat, and parse its JSON response."""
        backoff, unknown = Backoff(retry_for), False
        while True:
            url, began = self.urls[0], time.monotonic()
            try:
                response = self.http.request(method, url + path, **request)
                response.raise_for_status()
                return parse(None if response.status_code == 204 else response.json())
            except NODE_FAILURES as cause:
                error = self.failed(url, cause)
            unknown = error.outcome_unknown = unknown or error.outcome_unknown
            time.sleep(backoff.after(error, began))

    def failed(self, url: str, cause: Exception) -> TercetError:
        """Move a node to the end of the list, and return the error of its request."""
        error = _explain(url, cause)
        error.__cause__ = cause
        # Throttling and a missing message or group are the same at every node.
        if error.code not in THROTTLED and not error.code.endswith("_not_found"):
            self.urls = sorted(self.urls, key=lambda other: other == url)
        return error


def _explain(url: str, cause: Exception) -> TercetError:
    if not isinstance(cause, httpx2.HTTPStatusError):
        error = TercetError(f"{url}: {type(cause).__name__}: {cause}")
        unsent = (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout)
        error.outcome_unknown = not isinstance(cause, unsent)
        return error
    status = cause.response.status_code
    try:
        body = cause.response.json()
        error = TercetError(f"{body['error']} ({body['code']})")
        error.code, error.outcome_unknown = body["code"], body["outcome"] != "none"
        error.retryable = is_retryable(status)
    except (ValueError, KeyError, TypeError):  # a proxy's response
        error = TercetError(f"{url}: HTTP {status}")
    return error


def per_process(create: Callable[[], T]) -> Callable[[], T]:
    """Cache a value. A forked child gets its own connections, threads and locks."""
    values: dict[int, T] = {}

    def get() -> T:
        pid = os.getpid()
        return values[pid] if pid in values else values.setdefault(pid, create())

    return get


client = per_process(Client)


def full_name(topic: str) -> str:
    """Return a topic's name with the preview's prefix, as `tercet apply` derives it."""
    preview = os.environ.get("TERCET_PREVIEW")
    if preview is None:
        return topic
    if not re.fullmatch(r"\S+", preview):
        raise ValueError("TERCET_PREVIEW is empty or has white space")
    escaped = re.sub(rb"[^A-Za-z0-9-]", lambda m: b"_%02X" % m[0][0], preview.encode())
    return f"preview__{escaped.decode()}__{topic}"


def topic_path(topic: str) -> str:
    return f"/api/v3/topic/{quote(full_name(topic), safe='')}"


def admin_path(topic: str, collection: str, name: str) -> str:
    if not isinstance(name, str) or not name.strip("."):  # would name another resource
        raise ValueError(f"{name!r} cannot identify one of a topic's {collection}")
    parts = full_name(topic), collection, name
    return "/v1/topics/" + "/".join(quote(part, safe="") for part in parts)


def group_path(topic: str, group: str) -> str:
    return f"{topic_path(topic)}/consumer/{quote(group, safe='')}"
