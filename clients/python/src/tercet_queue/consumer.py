"""Receives the messages of one handler."""

import math
import ssl
import threading
import time

from .client import BATCH_MAX, REJECTED, THROTTLED, TercetError, client, log
from .jobs import Jobs
from .message import Delivery
from .nodes import Node
from .poll import Poller

WAIT_SECONDS = 20
POLL_INTERVAL_SECONDS = 0.25  # between two polls that return no messages


class Consumer:
    def __init__(self, jobs: Jobs, competes: bool, stopping: threading.Event) -> None:
        self.jobs = jobs
        self.competes = competes  # with other handlers, for the worker's slots
        self.stopping = stopping
        self.poller = Poller(jobs.handler, jobs.hand_back)
        self.connected = False
        self.ever_connected = False
        self.tried: set[Node] = set()
        self.warned_at = -math.inf

    def receive(self) -> None:
        """Lease messages until the worker stops, or raise a fatal error.

        A long poll must not hold slots that other handlers could use. So with a backlog
        this reserves slots and does not wait, and otherwise it waits for one message,
        which then waits for a slot.
        """
        slots, backlog = self.jobs.slots, False
        while room := min(self.jobs.wait_for_room(), BATCH_MAX):
            if kept := self.jobs.take_kept():
                self._start_when_free(kept)
                continue
            reserved = slots.reserve(room) if backlog or not self.competes else 0
            if reserved and self.competes:
                wait = 0
            else:  # a short poll soon tells the health check about a connection
                wait = WAIT_SECONDS if self.connected else 1
            batch, not_before = self._poll(reserved or 1, wait)
            backlog = len(batch) == (reserved or 1)
            self.jobs.add(batch)
            if reserved:
                slots.release(reserved - len(batch))
                self.jobs.start(batch)
            elif batch:
                self._start_when_free(batch[0])
            if not batch:
                self.stopping.wait(not_before - time.monotonic())

    def _start_when_free(self, delivery: Delivery) -> None:
        granted = self.jobs.slots.request()
        while not granted.wait(0.1):
            if self.stopping.is_set():
                return
        self.jobs.start([delivery])

    def _poll(self, most: int, wait: int) -> tuple[list[Delivery], float]:
        """Return messages, and the time of the next poll if there are none."""
        nodes, began = client().nodes, time.monotonic()
        node = nodes.in_use
        if not self.ever_connected:
            untried = (n for n in (node, *nodes.after(node)) if n not in self.tried)
            node = next(untried, node)
            self.tried.add(node)
        try:
            batch = self.poller.poll(node, most, wait)
        except TercetError as error:
            if self.stopping.is_set():
                return [], began
            if error.code in REJECTED or self._trusts_no_node(error):
                raise
            if error.code not in THROTTLED:
                self._note_outage(error)
                return [], began + POLL_INTERVAL_SECONDS
            batch = []
        if batch is None:
            return [], began
        self.connected = self.ever_connected = True
        return batch, began + (POLL_INTERVAL_SECONDS if wait else 0)

    def _note_outage(self, error: TercetError) -> None:
        self.connected = False
        if time.monotonic() - self.warned_at >= 10:
            self.warned_at = time.monotonic()
            log.warning("cannot receive %s: %s", self.jobs.handler.topic, error)

    def _trusts_no_node(self, error: BaseException | None) -> bool:
        """At the start, an untrusted certificate is a wrong setting, not an outage."""
        if self.ever_connected or self.tried != set(client().nodes.all):
            return False
        while error and not isinstance(error, ssl.SSLCertVerificationError):
            error = error.__cause__ or error.__context__
        return error is not None
