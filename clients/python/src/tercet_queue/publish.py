"""Stores batches of messages, and gives each message its own result."""

import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx2

from . import frames
from .client import (
    BATCH_MAX,
    FIRST_ATTEMPT,
    REJECTED,
    RETRY_SECONDS,
    THROTTLED,
    UNEXPLAINED,
    Backoff,
    TercetError,
    client,
    error_of,
    is_retryable,
    per_process,
    topic_path,
)
from .outage import outage
from .outgoing import Outgoing

BATCH_BYTES_MAX = 3 << 20
SHARED_BYTES_MAX = 1 << 20  # a larger message goes alone
CONNECTIONS = 16
# These refuse a whole batch, even if there is room for a part of it.
NO_ROOM = {
    "topic_full",
    "quota_exceeded",
    "deferred_quota_exceeded",
    "memory_limit",
}
UNAVAILABLE = {"cell_unavailable", "region_unavailable"}  # to some messages
OUTAGES = UNEXPLAINED | {"no_leader", "not_leader", "draining"}


class MessageID(str):
    """The ID of a message that was sent.

    `duplicate` is true if an earlier message has the same `idempotency_key`, so that
    this one will not be delivered. After a failover, that may be the call's own first
    attempt.
    """

    duplicate = False


Result = MessageID | None | TercetError  # None if another region deferred the message
Results = dict[Outgoing, Result]

_connections = per_process(lambda: threading.Semaphore(CONNECTIONS))


def take_batch(queue: deque[Outgoing]) -> list[Outgoing]:
    """Remove and return the first messages that can share a request."""
    first = queue.popleft()
    batch, size = [first], first.size
    while queue and len(batch) < BATCH_MAX:
        size += queue[0].size
        large = max(first.size, queue[0].size) > SHARED_BYTES_MAX
        differs = queue[0].request_headers != first.request_headers
        if size > BATCH_BYTES_MAX or large or differs:
            break
        batch.append(queue.popleft())
    return batch


def store_in_order(messages: list[Outgoing]) -> Results:
    """Store a topic's messages, and retry until none has been stored for 15 s."""
    queue, backoff = deque(messages), Backoff()
    results: Results = {}
    while queue:
        batch = take_batch(queue)
        results |= attempt(batch, ordered=True)
        errors = {m: e for m in batch if (e := _retryable_error(results[m]))}
        if len(errors) < len(batch):
            backoff = Backoff()
            for message in errors:
                message.started_at = time.monotonic()
        if errors:
            first = next(iter(errors))
            try:
                time.sleep(backoff.after(errors[first], first.started_at))
            except TercetError as error:
                return results | {m: not_sent(m, error) for m in queue}
            queue.extendleft(reversed(errors))
    return results


def attempt(batch: list[Outgoing], ordered: bool) -> Results:
    """Try each message once. A refused batch is halved, to store what fits.

    With `ordered`, no message overtakes one with its key that will be retried.
    """
    results: Results = {}
    parts = [batch]
    while parts:
        if not (part := [m for m in parts.pop() if m not in results]):
            continue
        try:
            outcomes = post(part)
        except TercetError as error:
            if len(part) > 1 and may_pass_in_parts(error):
                parts += part[len(part) // 2 :], part[: len(part) // 2]
                continue
            outcomes = [error] * len(part)
        for message, outcome in zip(part, outcomes, strict=True):
            results[message] = outcome
            if not isinstance(outcome, TercetError):
                continue
            message.outcome_unknown |= outcome.outcome_unknown
            results[message] = _own_error(message, outcome, str(outcome))
            for later in (m for rest in parts for m in rest if m not in results):
                if _must_wait(later, message, outcome, ordered):
                    later.started_at = min(later.started_at, message.started_at)
                    results[later] = not_sent(later, outcome)
    return results


def not_sent(message: Outgoing, cause: TercetError) -> TercetError:
    return _own_error(message, cause, f"an earlier send failed: {cause}")


def _own_error(message: Outgoing, cause: TercetError, text: str) -> TercetError:
    unknown = message.outcome_unknown
    return error_of(
        text, cause.code, retryable=cause.retryable, unknown=unknown, hint=cause.hint
    )


def _retryable_error(result: Result) -> TercetError | None:
    return result if isinstance(result, TercetError) and result.retryable else None


def _must_wait(
    later: Outgoing, failed: Outgoing, error: TercetError, ordered: bool
) -> bool:
    """Report whether a later message would overtake a failed one, or fail like it."""
    if not error.retryable:
        return False
    if ordered and later.key:  # even with another key, whose predecessor may wait
        return True
    if error.code in NO_ROOM:
        size_matters = error.code != "topic_full"
        return later.adds_depth and not (size_matters and later.size < failed.size)
    return not may_pass_in_parts(error)


def is_too_large_for_proxy(error: TercetError) -> bool:
    cause = error.__cause__
    refused = isinstance(cause, httpx2.HTTPStatusError) and cause.response.status_code
    return refused == 413 and not error.code


def may_pass_in_parts(error: TercetError) -> bool:
    if error.retryable:
        return error.code in NO_ROOM | UNAVAILABLE or is_too_large_for_proxy(error)
    return error.code not in REJECTED


def post(batch: list[Outgoing]) -> list[Result]:
    first = batch[0]
    path, headers = topic_path(first.topic), dict(first.request_headers)
    if all(message.first_attempt for message in batch):
        headers[FIRST_ATTEMPT] = b"true"
    # Outside a frame, a header such as Authorization would change the request.
    framed = len(batch) > 1 or first.own_headers
    if framed:
        path, headers["content-type"] = path + "/batch", frames.MEDIA_TYPE.encode()
        body = b"".join(frames.encode(m.headers, m.body) for m in batch)
    else:
        headers, body = headers | first.headers, first.body

    copied = False

    def on_copy() -> None:
        nonlocal copied
        copied = True
        for message in batch:
            message.outcome_unknown = True

    def parse(response: Any) -> list[Result]:
        if not framed:
            return [None if "deferred" in response else _id_of(response, first)]
        pairs = zip(response["results"], batch, strict=True)
        results = [_result(result, message) for result, message in pairs]
        errors = list(filter(None, map(_retryable_error, results)))
        if copied and errors:  # the request at the other node may yet store them all
            raise errors[0]
        return results

    with _connection(batch):
        cluster = client()  # whose creation must not use up the time for retries
        deadline, began = _begin(batch), time.monotonic()
        try:
            # A lone message's headers are those of its request, which may leave in
            # another caller's context, and so would get that caller's trace.
            results = cluster.request(
                "POST",
                path,
                parse,
                retry_for=0,
                deadline=deadline,
                content=body,
                headers=headers,
                on_copy=on_copy,
                untraced=not framed,
            )
        except TercetError as error:
            error.retryable &= error.code not in THROTTLED
            if error.code in OUTAGES and not is_too_large_for_proxy(error):
                outage().note_failure(error, began)
            else:
                outage().note_served()
            raise
        outage().note_served()
        return results


@contextmanager
def _connection(batch: list[Outgoing]) -> Iterator[None]:
    """Wait for a connection. In an outage, a retry does so only until its deadline."""
    left = min(batch, key=lambda message: message.started_at).seconds_left
    if not _connections().acquire(timeout=left):
        if cause := outage().error:
            _begin(batch)
            raise _behind(cause)
        _connections().acquire()
    try:
        yield
    finally:
        _connections().release()


def _behind(cause: TercetError) -> TercetError:
    text = f"an earlier send failed: {cause}"
    return error_of(text, cause.code, retryable=True, hint=cause.hint)


def _begin(batch: list[Outgoing]) -> float:
    """Return the batch's deadline, or raise an outage that has outlasted them all."""
    cause, since = outage().current()
    for message in batch:
        message.started_at = min(message.started_at, max(message.created_at, since))
    deadlines = [message.started_at + RETRY_SECONDS for message in batch]
    if cause and max(deadlines) <= time.monotonic():
        raise _behind(cause)
    return min(deadlines)


def _id_of(result: dict[str, Any], message: Outgoing) -> MessageID:
    message_id = MessageID(result["messageId"])
    # Only an earlier attempt can have had a generated key.
    if result.get("duplicate") and message.own_idempotency_key is not None:
        message_id.duplicate = True
    return message_id


def _result(result: dict[str, Any], message: Outgoing) -> Result:
    if result["status"] != "failed":
        return None if result["status"] == "deferred" else _id_of(result, message)
    status, code = result["statusCode"], result["code"]
    return error_of(
        f"{result['error']} ({code})",
        code,
        retryable=is_retryable(status) and code not in THROTTLED,
        unknown=status >= 500 and status not in (501, 503),
        hint=result.get("hint", ""),
    )
