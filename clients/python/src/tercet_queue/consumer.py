"""Receives the messages of one handler.

A long poll must not hold slots that other handlers could use. So a handler with a
backlog first takes slots, and then receives without waiting. An idle one polls for one
message, which gets the next free slot.

That message must not wait for a long job while another worker is idle. So a busy worker
ends those polls, and hands back the messages that still wait a little later. Its idle
handlers then wait for a slot like those with a backlog, until a slot is left over.

While its jobs are quick and the node invites it, a handler receives a batch ahead, and
starts it as slots come free. What has no slot in time is put back.
"""

import math
import ssl
import threading
import time

from .ahead import BUFFERED_SECONDS_MAX
from .client import BATCH_MAX, REJECTED, THROTTLED, TercetError, client, log
from .jobs import Jobs
from .message import Delivery
from .nodes import Node
from .poll import Poller
from .slots import HAND_BACK_TICKS

WAIT_SECONDS = 20
POLL_INTERVAL_SECONDS = 0.25  # between two polls that return no messages
OFFERS_SHARE = 0.04  # of one slot's time, for all receives of idle handlers
OFFER_INTERVAL_SECONDS_MAX = 5
CHECK_SECONDS = 0.1


class Consumer:
    def __init__(
        self, jobs: Jobs, rivals: int, stopping: threading.Event, receive_ahead: bool
    ) -> None:
        self.jobs, self.slots = jobs, jobs.slots
        self.rivals = rivals  # the other handlers that compete for the worker's slots
        self.stopping, self.receive_ahead = stopping, receive_ahead
        self.poller = Poller(jobs.handler, jobs.hand_back)
        self.connected = False
        self.failure = ""  # why it is not connected
        self.ever_connected = False
        self.tried: set[Node] = set()
        self.backlog = False
        self.polls_without_slot = False
        self.offer_at = -math.inf  # until then it takes no slot of a busy worker
        self.warned_at = -math.inf

    def receive(self) -> None:
        """Lease messages until the worker stops, or raise a fatal error."""
        while room := min(self.jobs.wait_for_room(), BATCH_MAX):
            if not self._ahead_count():
                self._receive_once(room)
            while count := self._ahead_count():
                self._receive_ahead(count)

    def end_poll_if_busy(self) -> None:
        if self.slots.busy and self.polls_without_slot and self.connected:
            self.poller.interrupt()

    def _receive_once(self, room: int) -> None:
        if self.jobs.suspects.alone:
            self.stopping.wait(CHECK_SECONDS)
        elif kept := self.jobs.take_kept():
            self._start_when_free(kept, may_hand_back=False)
        elif not self.rivals:
            self._fill_slots(room, self._long_wait())
        elif not self.backlog and not self.slots.busy:
            self._poll_without_slot()
        elif self.backlog or time.monotonic() >= self.offer_at:
            self._fill_slots(room, 0)
        else:
            self.stopping.wait(CHECK_SECONDS)

    def _ahead_count(self) -> int:
        allowed = self.receive_ahead and not self.jobs.suspects.alone
        invited = allowed and self.poller.more_ahead
        if not invited or self.stopping.is_set() or self.jobs.acknowledgements_lag():
            return 0
        return self.jobs.pace.batch_size()

    def _receive_ahead(self, count: int) -> None:
        start_by = time.monotonic() + BUFFERED_SECONDS_MAX
        batch, _ = self._poll(count, 0, ahead=True)
        # After a slow receive, those that need not wait are like any other messages.
        while batch and (slots := self._take_slots(len(batch), start_by)):
            starting, batch = batch[:slots], batch[slots:]
            self.jobs.add(starting)
            self.jobs.start(starting)
            if time.monotonic() >= start_by:
                break
        if batch:
            self.poller.more_ahead = False
            self.jobs.leases.put_back(batch)

    def _take_slots(self, most: int, deadline: float) -> int:
        room = min(self.jobs.wait_to_start(deadline), most)
        if not room or self.jobs.suspects.alone:
            return 0
        request = self.slots.request()
        request.wait(max(deadline - time.monotonic(), 0))
        return 0 if self.slots.withdraw(request) else 1 + self.slots.reserve(room - 1)

    def _long_wait(self) -> int:
        """A short poll soon tells the health check about a connection."""
        return WAIT_SECONDS if self.connected else 1

    def _fill_slots(self, room: int, wait: int) -> None:
        granted = self._wait_for_slot(may_give_up=False)
        if not granted:
            return
        reserved, began = 1 + self.slots.reserve(room - 1), time.monotonic()
        batch, not_before = self._poll(reserved, wait)
        self.backlog = bool(batch)
        self.jobs.add(batch)
        self.slots.release(reserved - len(batch))
        self.jobs.start(batch)
        if not batch:
            now = time.monotonic()
            interval = (now - began) * (self.rivals + 1) / OFFERS_SHARE
            interval = min(interval, OFFER_INTERVAL_SECONDS_MAX)
            self.offer_at = now + max(interval, POLL_INTERVAL_SECONDS)
            self.stopping.wait(not_before - now)

    def _poll_without_slot(self) -> None:
        self.polls_without_slot = True
        batch, not_before = self._poll(1, self._long_wait())
        self.polls_without_slot, self.backlog = False, bool(batch)
        self.jobs.add(batch)
        if batch:
            self._start_when_free(batch[0], may_hand_back=True)
        else:
            self.stopping.wait(not_before - time.monotonic())

    def _start_when_free(self, delivery: Delivery, may_hand_back: bool) -> None:
        granted = self._wait_for_slot(may_give_up=may_hand_back)
        if granted:
            self.jobs.start([delivery])
        else:
            self.jobs.hand_back(self.jobs.remove(delivery))

    def _wait_for_slot(self, may_give_up: bool) -> bool:
        request = self.slots.request()
        while not request.wait(CHECK_SECONDS):
            too_long = may_give_up and self.slots.full_ticks >= HAND_BACK_TICKS
            if too_long or self.stopping.is_set():
                break
        withdrawn = self.slots.withdraw(request)
        return not withdrawn and not self.stopping.is_set()

    def _poll(
        self, most: int, wait: int, ahead: bool = False
    ) -> tuple[list[Delivery], float]:
        """Return messages, and the time of the next poll if there are none."""
        nodes, began = client().nodes, time.monotonic()
        node = nodes.in_use
        if not self.ever_connected:
            untried = (n for n in (node, *nodes.after(node)) if n not in self.tried)
            node = next(untried, node)
            self.tried.add(node)
        try:
            batch = self.poller.poll(node, most, wait, ahead)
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
        if batch:
            return [d for d in batch if self.jobs.admit(d)], began
        return [], began + (POLL_INTERVAL_SECONDS if wait else 0)

    def _note_outage(self, error: TercetError) -> None:
        self.connected, self.failure = False, str(error)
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
