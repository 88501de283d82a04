import asyncio
import random
import threading
import time
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import httpx2
import pytest

from tercet_queue import BatchError, BatchItem, Status, TercetError, Topic, publish
from tercet_queue.batcher import batcher
from tercet_queue.client import Backoff
from tercet_queue.outgoing import JSON, Outgoing

topic = Topic("t", Any)


def submit(n, **options):
    message = Outgoing("t", b"%d" % n, JSON, options, {})
    return batcher().submit(message, may_block=False)


def test_sends_during_a_request_share_the_next(node):
    futures = []

    def intercept(request):
        if not futures:
            futures.extend(submit(n, headers={"n": str(n)}) for n in range(151))
            futures.pop().cancel()

    node.intercept = intercept
    topic.send("first")
    assert [f.result() for f in futures] == [str(n) for n in range(150)]
    assert node.sizes() == [1, 100, 50]
    assert all(h["n"] == body.decode() for h, body in node.requests[1].messages)


def queue_behind_a_timeout(node, seconds):
    """Return the results of 250 sends that queue while a request times out."""
    futures = []

    def intercept(request):
        futures.extend(submit(n) for n in range(250))
        node.script()
        time.sleep(seconds)
        raise httpx2.ReadTimeout("")

    node.intercept = intercept
    assert submit(-1).result().outcome_unknown
    return [future.result() for future in futures]


def test_queued_sends_are_tried_after_a_timeout(node):
    assert queue_behind_a_timeout(node, 10) == [str(n) for n in range(250)]


def test_the_whole_queue_fails_with_an_outage_that_outlasts_its_deadline(node):
    errors = queue_behind_a_timeout(node, 16)
    assert all("ReadTimeout" in str(e) and not e.outcome_unknown for e in errors)
    assert len(node.requests) == 1
    assert topic.send(1) == "1"


def test_a_queue_that_is_served_slowly_leaves_time_for_retries(node):
    futures = []

    def intercept(request):
        if not futures:
            futures.extend(submit(n) for n in range(400))
        time.sleep(10)
        return len(node.requests) == 4 and node.refuse(429, "draining")

    node.intercept = intercept
    topic.send("first")
    assert [f.result() for f in futures[300:]] == [str(n) for n in range(300, 400)]


def test_waiting_for_a_connection_leaves_time_for_a_retry(node, monkeypatch):
    slow = Mock(acquire=lambda timeout: time.sleep(20) or True)
    monkeypatch.setattr(publish, "_connections", lambda: slow)
    node.script(node.refuse(429, "no_leader"))
    assert topic.send(1) == "1"


@pytest.mark.parametrize("other_topic", ["t", "other"])
@pytest.mark.parametrize(
    "send", [topic.send, lambda n: asyncio.run(topic.send_async(n))]
)
def test_a_retry_does_not_queue_past_its_deadline(node, monkeypatch, send, other_topic):
    """It waits for its topic's request, or for the only connection."""
    connections = threading.Semaphore(1)
    monkeypatch.setattr(publish, "_connections", lambda: connections)
    held, ended, later = threading.Event(), threading.Event(), []
    slept = time.monotonic  # an event loop needs a clock that also advances by itself
    monkeypatch.setattr("time.monotonic", lambda: slept() + time.perf_counter())

    def intercept(request):
        if request.content == b"2":
            held.set()
            return ended.wait(10) and None
        if held.is_set():
            return None
        time.sleep(14.5)
        return node.refuse(503, "no_leader")

    class Overtaken(Backoff):
        def after(self, error, began):
            if not later:
                message = Outgoing(other_topic, b"2", JSON, {}, {})
                later.append(batcher().submit(message, may_block=False))
                held.wait()
            return super().after(error, began)

    node.intercept = intercept
    monkeypatch.setattr("tercet_queue.backend.Backoff", Overtaken)
    with pytest.raises(TercetError) as raised:
        send(1)
    assert (raised.value.code, raised.value.outcome_unknown) == ("no_leader", False)
    ended.set()
    assert [later[0].result()] == node.stored == ["2"]


def test_limits_of_a_batch(node):
    strict = BatchItem(1, headers={"Tercet-Residency": "strict"})
    topic.send_batch(["x" * 10**6] * 4 + ["x" * 2**20, 1, strict, strict, 1])
    assert node.sizes() == [3, 1, 1, 1, 2, 1]
    residency = [r.headers.get("tercet-residency") for r in node.requests]
    assert residency == [None] * 4 + ["strict", None]


def test_a_retry_keeps_its_keys_and_is_no_first_attempt(node):
    node.script(node.refuse(500, "outcome_unknown"))
    assert topic.send_batch([1, 2]) == ["1", "2"]
    assert node.requests[0].content == node.requests[1].content
    assert ["tercet-first-attempt" in r.headers for r in node.requests] == [True, False]


@pytest.mark.parametrize("code", ["topic_full", "quota_exceeded", ""])
def test_a_refused_batch_is_split(node, code):
    refusal = node.refuse(429, code) if code else httpx2.Response(413)
    node.intercept = lambda request: len(request.messages) > 3 and refusal
    assert topic.send_batch(range(50)) == node.stored == [str(n) for n in range(50)]


def test_each_key_keeps_its_order_through_random_refusals(node):
    rng, codes = random.Random(1), ["rate_limited", "cell_unavailable", "no_leader"]
    node.intercept = lambda r: (
        rng.random() < (0.7 if r.messages[1:] else 0.3)
        and node.refuse(429, rng.choice(codes))
    )
    topic.send_batch(BatchItem(n, key=str(n % 3)) for n in range(600))
    for key in range(3):
        assert [n for n in map(int, node.stored) if n % 3 == key] == [
            *range(key, 600, 3)
        ]


def failed_batch(items):
    with pytest.raises(BatchError) as raised:
        topic.send_batch(items)
    return raised.value.results


def test_a_batch_tells_unknown_outcomes_from_unsent_messages(node):
    node.script(node.refuse(500, "internal"), *[node.refuse(429, "no_leader")] * 30)
    unknown = [error.outcome_unknown for error in failed_batch(range(150))]
    assert unknown == [True] * 100 + [False] * 50


def test_a_bad_message_fails_alone(node):
    bad = [{"a": "b\nc: d"}, {"a b": "c"}, {"a": 1}, {"Content-Type": "a/b"}]
    first, *errors = failed_batch(
        [1, object(), *(BatchItem(2, headers=h) for h in bad)]
    )
    assert node.stored == [first]
    assert [(e.retryable, e.outcome_unknown) for e in errors] == [(False, False)] * 5


def test_delays(node):
    for delay in 0.2, timedelta(seconds=1.5), datetime(2020, 1, 1, tzinfo=UTC):
        topic.send(1, delay=delay)
    assert [r.headers["vqs-delay-seconds"] for r in node.requests] == ["1", "2", "0"]
    topic.send(1, delay=delay, debounce_key="k")
    assert node.requests[-1].headers["vqs-delay-seconds"] == "1"
    with pytest.raises(ValueError, match="time zone"):
        topic.send(1, delay=datetime.fromisoformat("2020-01-01"))


@pytest.mark.parametrize("change", [topic.cancel, lambda id: topic.reschedule(id, 1)])
def test_a_refusal_after_an_unknown_outcome_is_not_false(node, change):
    node.script(node.refuse(503, "no_leader"), node.refuse(409, "conflict"))
    assert change("id") is False
    node.script(node.refuse(500, "internal"), node.refuse(404, "message_not_found"))
    with pytest.raises(TercetError) as caught:
        change("id")
    assert caught.value.outcome_unknown
    for id in None, "", "..":
        pytest.raises(ValueError, change, id)


@pytest.mark.parametrize("state", ["finished", "gone", "a later release's"])
def test_unknown_states(node, state):
    for groups in [], [{"group": "g", "state": state, "deliveries": 0}]:
        node.script(node.respond({"state": state, "groups": groups}))
        assert topic.status("id", "g") == Status("unknown")
