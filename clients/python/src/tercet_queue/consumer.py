"""Receives the messages of one handler."""

import ssl
import threading
import time

from .client import BATCH_MAX, REJECTED, THROTTLED, TercetError, client, log
from .jobs import Jobs
from .message import Delivery
from .poll import Poller

WAIT_SECONDS = 20


class Consumer:
    def __init__(self, jobs: Jobs, competes: bool, stopping: threading.Event) -> None:
        self.jobs = jobs
        self.competes = competes  # with other handlers, for the worker's slots
        self.stopping = stopping
        self.poller = Poller(jobs.handler)
        self.connected = False
        self.ever_connected = False
        self.tried: set[str] = set()

    def receive(self) -> None:
        """Lease messages until the worker stops, or raise a fatal error.

        A long poll must not hold slots that other handlers could use. So with a backlog
        this reserves slots and does not wait, and otherwise it waits for one message,
        which then waits for a slot.
        """
        slots, backlog = self.jobs.slots, False
        while room := min(self.jobs.wait_for_room(), BATCH_MAX):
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
            elif batch:
                granted = slots.request()
                while not granted.wait(0.1):
                    if self.stopping.is_set():
                        return
            self.jobs.start(batch)
            if not batch:
                self.stopping.wait(not_before - time.monotonic())

    def _poll(self, most: int, wait: int) -> tuple[list[Delivery], float]:
        """Return messages, and the time of the next poll if there are none."""
        url, began, batch = client().urls[0], time.monotonic(), []
        if not self.ever_connected:
            url = next((u for u in client().urls if u not in self.tried), url)
            self.tried.add(url)
        try:
            batch = self.poller.poll(url, most, wait)
        except TercetError as error:
            if self.stopping.is_set():
                return [], began
            if error.code in REJECTED or self._trusts_no_node(error):
                raise
            if error.code not in THROTTLED:
                log.warning("cannot receive %s: %s", self.jobs.handler.topic, error)
                self.connected = False
                return [], began + 1
        self.connected = self.ever_connected = True
        return batch, began + (0.25 if wait else 0)

    def _trusts_no_node(self, error: BaseException | None) -> bool:
        """At the start, an untrusted certificate is a wrong setting, not an outage."""
        if self.ever_connected or self.tried != set(client().urls):
            return False
        while error and not isinstance(error, ssl.SSLCertVerificationError):
            error = error.__cause__ or error.__context__
        return error is not None
