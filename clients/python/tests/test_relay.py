import threading
import time
from contextlib import nullcontext

import pytest

from tercet_queue import outbox_table as table
from tercet_queue.outbox_relay import Relay
from tercet_queue.worker import run


@pytest.mark.parametrize(
    ("poll_seconds", "rows", "pauses"),
    [(0.001, 1, [0, 0.2, 0.2]), (0.3, 501, [0, 1.2, 1.2]), (9, 0, [5, 5, 5])],
)
def test_the_pause_follows_the_interval_and_a_slow_poll(poll_seconds, rows, pauses):
    ids, waits, stopping = list(range(rows)), [], threading.Event()

    def sql(statement, **values):
        if statement == table.BACKLOGS:
            time.sleep(poll_seconds)
            return [("t", ids[0], ids[-1], 0)] if ids else []
        if statement == table.READ:
            return [(id, "t", "{}", b"1", 0) for id in ids[:500]]
        if statement == table.DELETE:
            del ids[: len(values["ids"])]
        return [(1,)]

    def wait(seconds):
        waits.append(seconds)
        if len(waits) == len(pauses):
            stopping.set()

    relay = Relay(lambda: None, stopping, 0.2)
    stopping.wait, relay._connected = wait, lambda: nullcontext(sql)
    relay.run()
    assert waits == pytest.approx(pauses)
    assert relay.health()["pollSeconds"] == poll_seconds


def test_an_invalid_interval():
    with pytest.raises(ValueError, match="outbox_interval"):
        run(outbox=lambda: None, outbox_interval=0)
