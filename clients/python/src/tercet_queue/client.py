"""Makes HTTP requests to the cluster, with failover between its nodes."""

import functools
import logging
import os
import re
import ssl
import time
from collections.abc import Callable
from typing import Any, TypeVar
from urllib.parse import quote

import httpx2

FIRST_ATTEMPT = "Tercet-First-Attempt"  # lets any cell take a new generated key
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

    def post(
        self,
        path: str,
        parse: Callable[[Any], T],
        retry_for: float = 15,
        **request: Any,
    ) -> T:
        """Make a request that is safe to repeat, and parse its JSON response."""
        deadline, pause, unknown = time.monotonic() + retry_for, 0.05, False
        while True:
            url = self.urls[0]
            try:
                response = self.http.post(url + path, **request)
                return parse(response.raise_for_status().json())
            except NODE_FAILURES as cause:
                error = self.failed(url, cause)
            unknown = error.outcome_unknown = unknown or error.outcome_unknown
            if not error.retryable or time.monotonic() + pause > deadline:
                raise error
            if unknown:
                request.get("headers", {}).pop(FIRST_ATTEMPT, None)
            time.sleep(pause)
            pause = min(2 * pause, 1)

    def failed(self, url: str, cause: Exception) -> TercetError:
        """Move a node to the end of the list, and return the error of its request."""
        error = _explain(url, cause)
        if error.code not in THROTTLED:  # those are the same at every node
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
        error.retryable = status in (408, 429) or status >= 500
    except (ValueError, KeyError, TypeError):  # a proxy's response
        error = TercetError(f"{url}: HTTP {status}")
    return error


def client() -> Client:
    """Return this process's client. A forked child must not share its connections."""
    return _client_of(os.getpid())


@functools.cache
def _client_of(pid: int) -> Client:
    return Client()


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


def group_path(topic: str, group: str) -> str:
    return f"{topic_path(topic)}/consumer/{quote(group, safe='')}"
