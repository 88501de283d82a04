"""Checks the client against the table of error codes that all clients share."""

import json
from pathlib import Path

import pytest

from tercet_queue import BatchError, TercetError, Topic
from tercet_queue.outbox_send import send_rows

TABLE = json.loads((Path(__file__).parents[2] / "testdata/errors.json").read_text())

pytestmark = pytest.mark.parametrize("row", TABLE, ids=lambda row: row["code"])
topic = Topic("t", int)


def check(error, row):
    assert (error.code, error.hint) == (row["code"], "the hint")
    assert error.outcome_unknown == (row["outcome"] == "unknown")


@pytest.mark.parametrize("as_result", [False, True])
def test_message(node, row, as_result):
    refusal = node.refuse(row["status"], row["code"])
    if as_result:
        result = refusal.json() | {"status": "failed", "statusCode": row["status"]}
        refusal = node.respond({"results": [result]})
    node.intercept = lambda request: refusal
    with pytest.raises(TercetError) as raised:
        topic.send(1, headers={"a": "b"} if as_result else None)
    check(raised.value, row)
    assert ("retried" if node.requests[1:] else "final") == row["message"]


def test_batch(node, row):
    node.intercept = lambda request: node.refuse(row["status"], row["code"])
    with pytest.raises(BatchError) as raised:
        topic.send_batch(range(4))
    for error in raised.value.results:
        check(error, row)
    sizes = {"final": [4], "retried": [4, 4], "split": [4, 2]}
    assert node.sizes()[:2] == sizes[row["batch"]]


def test_relay(node, row):
    node.intercept = lambda request: node.refuse(row["status"], row["code"])
    rows = [(n, "t", '{"vqs-idempotency-key": "k"}', b"1", 0) for n in (1, 2)]
    outcome = send_rows("t", rows)
    expected = {"refused": ([1, 2], False), "waits": ([], True)}
    assert (list(outcome.refused), bool(outcome.failure)) == expected[row["relay"]]
