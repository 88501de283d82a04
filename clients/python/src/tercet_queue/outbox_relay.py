"""Moves the outbox table's rows to the cluster.

A row is deleted only after it is stored, and its idempotency key makes a repeat
harmless, so a relay may die at any point.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from . import outbox_table as table
from .client import client, full_name, log
from .outbox_drivers import Rows, connector, query
from .outbox_send import Outcome, send_rows

POLL_SECONDS = 0.05
# Under an old snapshot, a poll walks all deleted rows. The pause after a slow poll is
# this many times as long.
SLOW_POLL_FACTOR = 4
SLOW_POLL_PAUSE_SECONDS_MAX = 5
PAUSE_SECONDS_MAX = 2
FLUSH_SECONDS = 15
STALE_SECONDS = 20  # a silent database must not look like an empty table
TOPICS_AT_ONCE = 16

Query = Callable[..., Rows]


@dataclass(frozen=True)
class RefusedRow:
    """A row that the cluster has refused for good. It stays in the table."""

    id: int
    topic: str
    error: str


@dataclass(frozen=True)
class Flushed:
    """`refused` has the table's newest 1,000 refused rows, also earlier ones."""

    refused: list[RefusedRow]


class Backlog(NamedTuple):
    """A topic's waiting rows: the first and last ID, and the first one's age."""

    topic: str
    first: int
    last: int
    age: float


class Pause(NamedTuple):
    seconds: float = POLL_SECONDS / 2
    until: float = -math.inf
    failure: str = ""


class Relay:
    def __init__(
        self,
        database: object,
        stopping: threading.Event,
        interval: float = POLL_SECONDS,
    ) -> None:
        client()  # checks the environment
        self.connect, self.prefix = connector(database), full_name("")
        self.stopping, self.interval = stopping, interval
        self.paused: dict[str, Pause] = {}  # the topics whose last attempt has failed
        self.oldest_at = math.inf  # while no row waits
        self.refused = 0
        self.poll_seconds = 0.0
        self.read_at = self.counted_at = self.warned_at = -math.inf

    def health(self) -> dict[str, object]:
        if time.monotonic() - self.read_at > STALE_SECONDS + self.interval:
            return {"oldestSeconds": None, "refused": None, "pollSeconds": None}
        age = round(max(0, time.monotonic() - self.oldest_at), 3)
        poll = round(self.poll_seconds, 3)
        return {"oldestSeconds": age, "refused": self.refused, "pollSeconds": poll}

    def run(self) -> None:
        """Relay through any outage, until the worker stops."""
        while not self.stopping.is_set():
            try:
                with self._connected() as sql:
                    while not self.stopping.is_set():
                        self._count_refused(sql)
                        progress, behind = self._pass(sql, self._backlogs(sql))
                        self.stopping.wait(self._pause_after(progress, behind))
            except Exception as error:  # noqa: BLE001 - each driver has its own
                self.read_at = -math.inf
                self._warn("cannot use the outbox table", error)
                self.stopping.wait(1)

    def flush(self) -> Flushed:
        with self._connected() as sql:
            backlogs, progress_at = self._backlogs(sql), time.monotonic()
            ends = {backlog.topic: backlog.last for backlog in backlogs}
            while backlogs:
                if time.monotonic() - progress_at > FLUSH_SECONDS:
                    topic = backlogs[0].topic
                    failure = self.paused.get(topic, Pause()).failure
                    raise TimeoutError(
                        f"the rows of topic {topic} stay in the outbox: "
                        f"{failure or 'another relay holds the lock'}"
                    )
                progress, _ = self._pass(sql, backlogs)
                if not progress:
                    self.stopping.wait(self._pause_after(progress, behind=False))
                before = [b.first for b in backlogs]
                backlogs = [
                    b for b in self._backlogs(sql) if b.first <= ends.get(b.topic, -1)
                ]
                if [b.first for b in backlogs] != before:
                    progress_at = time.monotonic()  # which may be another relay's
            return Flushed([RefusedRow(*r) for r in _read(sql, table.NEWEST_REFUSED)])

    @contextmanager
    def _connected(self) -> Iterator[Query]:
        with self.connect() as connection:
            yield partial(query, connection, prefix=self.prefix)

    def _backlogs(self, sql: Query) -> list[Backlog]:
        sql(table.BEGIN)
        began = time.monotonic()
        backlogs = [Backlog(*row) for row in sql(table.BACKLOGS)]
        self.poll_seconds = time.monotonic() - began
        sql("COMMIT")
        self.oldest_at = time.monotonic() - backlogs[0].age if backlogs else math.inf
        self.read_at = time.monotonic()
        for topic in self.paused.keys() - {backlog.topic for backlog in backlogs}:
            del self.paused[topic]
        return backlogs

    def _count_refused(self, sql: Query) -> None:
        if time.monotonic() - self.counted_at >= 1:
            [(self.refused,)] = _read(sql, table.COUNT_REFUSED)
            self.counted_at = time.monotonic()

    def _pass(self, sql: Query, backlogs: list[Backlog]) -> tuple[bool, bool]:
        """Give each topic that is not paused one turn.

        Report whether any row was sent or refused, and whether a topic had more rows
        than one turn takes.
        """
        now, progress, behind = time.monotonic(), False, False
        topics = [t for t, *_ in backlogs if self.paused.get(t, Pause()).until <= now]
        lasts = {backlog.topic: backlog.last for backlog in backlogs}
        while topics and not self.stopping.is_set():
            for outcome in _transfer(sql, topics[:TOPICS_AT_ONCE]):
                if done := [*outcome.sent, *outcome.refused]:
                    progress = True
                    behind |= not outcome.failure and max(done) < lasts[outcome.topic]
                self._note(outcome)
            del topics[:TOPICS_AT_ONCE]
        return progress, behind

    def _pause_after(self, progress: bool, behind: bool) -> float:
        if behind:  # a pause would only add to the backlog
            return 0
        pause = min(SLOW_POLL_FACTOR * self.poll_seconds, SLOW_POLL_PAUSE_SECONDS_MAX)
        if not progress:
            return max(pause, self.interval)
        return pause if pause > POLL_SECONDS else 0

    def _note(self, outcome: Outcome) -> None:
        topic, failure = outcome.topic, outcome.failure
        for row, error in outcome.refused.items():
            log.error("outbox row %d of topic %s is refused: %s", row, topic, error)
        if outcome.sent:
            self.paused.pop(topic, None)
        if failure:
            last = self.paused.get(topic, Pause())
            seconds = min(2 * last.seconds, PAUSE_SECONDS_MAX)
            self.paused[topic] = Pause(seconds, time.monotonic() + seconds, failure)
            if seconds == PAUSE_SECONDS_MAX:
                self._warn(f"the outbox rows of topic {topic} are waiting", failure)

    def _warn(self, what: str, error: object) -> None:
        if time.monotonic() - self.warned_at >= 10:
            self.warned_at = time.monotonic()
            log.warning("%s: %s", what, error)


def _read(sql: Query, statement: str) -> Rows:
    sql(table.BEGIN)
    rows = sql(statement)
    sql("COMMIT")
    return rows


def _transfer(sql: Query, topics: list[str]) -> list[Outcome]:
    """Send and delete the topics' first rows, unless another relay holds the lock."""
    sql(table.BEGIN)
    [(locked,)] = sql(table.LOCK)
    rows = sql(table.READ, topics=topics) if locked else []
    with ThreadPoolExecutor(TOPICS_AT_ONCE, "tercet-outbox") as threads:
        found = {row[1] for row in rows}
        outcomes = list(threads.map(partial(send_rows, rows=rows), found))
    for outcome in outcomes:
        if ids := outcome.sent:
            sql(table.DELETE, topic=outcome.topic, ids=ids, last=ids[-1])
        for row, error in outcome.refused.items():
            sql(table.REFUSE, topic=outcome.topic, id=row, error=error)
    sql("COMMIT")
    return outcomes
