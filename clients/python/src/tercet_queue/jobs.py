"""Runs and settles the messages that one handler has received.

A job moves from `unstarted` to `running`. It is settled once: by its handler's end, or
before that by being stuck or by the shutdown. It counts towards the handler's
concurrency until it is settled and its handler has ended.
"""

import asyncio
import contextvars
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from vercel.queue import RetryAfter

from . import django_connections
from .ahead import Pace
from .client import BATCH_MAX, log
from .failure import FinalError, Snooze
from .handler import STUCK_SECONDS, Handler, on_loop
from .leases import REJECT, Leases
from .message import CANCELLED, INTERRUPTED, Delivery
from .slots import Slots
from .suspects import (
    CULPRIT_FROM,
    CULPRIT_REASON,
    OTHERS_WAIT_SECONDS_MAX,
    Suspects,
    postponement,
)

RETRY_SECONDS_MAX = 300


def backoff(delivery: Delivery) -> int:
    """Return the delay of a retry, which a redrive starts again.

    It is shortened at random by up to a quarter, so that messages that fail together do
    not return together.
    """
    attempt = delivery.attempt or delivery.count
    seconds = min(1 << min(attempt - 1, 10), RETRY_SECONDS_MAX)
    return seconds - random.randint(0, seconds // 4)


class Jobs:
    def __init__(
        self,
        handler: Handler,
        concurrency: int,
        slots: Slots,
        suspects: Suspects,
        threads: ThreadPoolExecutor,
        cleanup: Callable[[], object],
    ) -> None:
        self.handler, self.concurrency, self.cleanup = handler, concurrency, cleanup
        self.slots, self.suspects, self.threads = slots, suspects, threads
        self.leases = Leases(handler)
        self.loop, self.context = asyncio.get_running_loop(), contextvars.copy_context()
        self.tasks: set[asyncio.Task[None]] = set()  # the loop's references are weak
        self.acknowledger = ThreadPoolExecutor(1, "tercet-acknowledge")
        self.releasers = ThreadPoolExecutor(8, "tercet-release")

        self.changed = threading.Condition()  # guards the rest
        self.unstarted: set[Delivery] = set()
        self.kept: list[Delivery] = []  # unstarted, and could not be handed back
        self.running: dict[Delivery, float] = {}  # with the time of the start
        self.timed_out: set[Delivery] = set()  # running, and asked to stop
        self.abandoned: set[Delivery] = set()  # running, but no longer ours to settle
        self.succeeded: list[Delivery] = []
        self.settling = 0
        self.pace = Pace(concurrency)
        self.stopping = False

    def count(self) -> int:
        with self.changed:
            return len(self.unstarted) + len(self.running) + self.settling

    def wait_for_room(self) -> int:
        """Return how many more jobs the handler can take, or 0 after `stop`."""
        with self.changed:
            while not self.stopping:
                room = self.concurrency - self.count() + len(self.kept)
                if room > 0:
                    return room
                self.changed.wait()
            return 0

    def acknowledgements_lag(self) -> bool:
        return self.settling > self.concurrency + 2 * BATCH_MAX

    def wait_to_start(self, deadline: float) -> int:
        """Return how many more jobs may run, or 0 at the deadline or after `stop`."""

        def room() -> int:
            return self.concurrency - len(self.unstarted) - len(self.running)

        with self.changed:
            timeout = deadline - time.monotonic()
            self.changed.wait_for(lambda: self.stopping or room() > 0, timeout)
            return 0 if self.stopping else max(room(), 0)

    def admit(self, delivery: Delivery) -> bool:
        """Return whether a received message may run. If not, end its lease."""
        if not delivery.expired_leases:
            return True
        if delivery.expired_leases >= CULPRIT_FROM:
            log.error("message %s failed: %s", delivery.id, CULPRIT_REASON)
            with self.changed:
                rejection = backoff(delivery), CULPRIT_REASON, REJECT
                self._settle(self.leases.release, delivery, *rejection)
            return False
        if self.suspects.admit(delivery):
            return True
        with self.changed:
            self._settle(self.leases.hand_off, delivery, postponement(delivery))
        return False

    def add(self, batch: list[Delivery]) -> None:
        """Renew the leases of received messages from now on.

        That of a suspect waits for its start, because a renewal would confirm it.
        """
        renewed = (d for d in batch if not d.suspect)
        with self.changed:
            self.unstarted.update(batch)
            self.leases.held.update(dict.fromkeys(renewed, time.monotonic()))
            if self.stopping:
                self.stop()

    def remove(self, delivery: Delivery) -> list[Delivery]:
        """Undo `add`, and return the message unless `stop` has given it back."""
        with self.changed:
            if self.stopping:
                return []
            self.unstarted.remove(delivery)
            self.leases.held.pop(delivery, None)
            return [delivery]

    def hand_back(self, batch: list[Delivery]) -> None:
        """Return messages that have no slot, or keep them if that costs a delivery."""
        for delivery in batch:
            done = self.leases.hand_off(delivery)
            self.suspects.leave([delivery])
            if not done:
                with self.changed:
                    self.kept.append(delivery)
                    self.add([delivery])

    def take_kept(self) -> Delivery | None:
        with self.changed:
            return self.kept.pop(0) if self.kept else None

    def start(self, batch: list[Delivery]) -> None:
        """Run added messages, each of which has a slot."""
        if self.stopping:
            return
        others = [d for d in batch if not d.suspect]
        if self.suspects.start_others(others):
            self._submit(others)
        else:
            for delivery in others:
                self._refuse(delivery, 0)
        for delivery in batch:
            if delivery.suspect:
                self._start_suspect(delivery)

    def stop(self) -> None:
        """Start no more handlers, and give their messages back."""
        with self.changed:
            self.stopping = True
            while self.unstarted:
                self._settle(self.leases.hand_back, self.unstarted.pop())
            self.changed.notify()

    def interrupt(self) -> None:
        """Cancel the running handlers, but keep their leases during their cleanup."""
        with self.changed:
            for delivery in self.running:
                if not delivery.cancelled:
                    delivery.cancel(INTERRUPTED)

    def abandon(self) -> None:
        """Give up on the running handlers, because the process is about to end."""
        with self.changed:
            for delivery in self.running.keys() - self.abandoned:
                self.abandoned.add(delivery)
                self._settle(self.leases.interrupt, delivery)

    def enforce_time_limit(self) -> None:
        """Cancel a handler, but keep its lease, so no retry overlaps its cleanup."""
        with self.changed:
            for delivery in self._overdue(0) - self.timed_out - self.abandoned:
                self.timed_out.add(delivery)
                delivery.cancel(str(self.handler.timeout_error()))
            for delivery in self._overdue(STUCK_SECONDS) - self.abandoned:
                self.abandoned.add(delivery)
                self._settle(self._fail, delivery, self.handler.timeout_error())

    def stuck(self) -> set[Delivery]:
        """Return the jobs whose handlers ignore their time limit."""
        with self.changed:
            return self._overdue(STUCK_SECONDS) & self.abandoned

    def drained(self) -> bool:
        """Report whether all is settled, and no handler is worth waiting for."""
        with self.changed:
            return self.count() == len(self.abandoned)

    def _overdue(self, seconds: float) -> set[Delivery]:
        if self.handler.timeout is None:
            return set()
        cutoff = time.monotonic() - self.handler.timeout - seconds
        with self.changed:
            return {d for d, started in self.running.items() if started < cutoff}

    def _start_suspect(self, delivery: Delivery) -> None:
        if delivery is self.suspects.alone:
            self._wait_for_others()
        if self.stopping or not self.leases.confirm(delivery):
            self._refuse(delivery, postponement(delivery))
            return
        with self.changed:
            if delivery in self.unstarted:
                self.leases.held[delivery] = time.monotonic()
        self._submit([delivery])

    def _wait_for_others(self) -> None:
        """Wait for the jobs of all handlers. The lease is not renewed meanwhile."""
        most = min(OTHERS_WAIT_SECONDS_MAX, self.leases.seconds / 2)
        deadline = time.monotonic() + most
        while self.suspects.others and time.monotonic() < deadline:
            if self.stopping:
                return
            time.sleep(0.05)

    def _refuse(self, delivery: Delivery, delay: int) -> None:
        """Free a message's slot, and hand it off unless `stop` has given it back."""
        with self.changed:
            if delivery in self.unstarted:
                self.unstarted.remove(delivery)
                self._settle(self.leases.hand_off, delivery, delay)
        self.slots.release(1)

    def _submit(self, batch: list[Delivery]) -> None:
        if self.handler.is_async:
            self.loop.call_soon_threadsafe(self._spawn, batch, context=self.context)
        else:
            for delivery in batch:
                self.threads.submit(self._run, delivery)

    def _spawn(self, batch: list[Delivery]) -> None:
        for delivery in batch:
            task = self.loop.create_task(self._run_async(delivery))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.remove)

    async def _run_async(self, delivery: Delivery) -> None:
        await django_connections.close_broken_async()
        if self._begin(delivery):
            call = self.handler.call_async(delivery)
            self._end(delivery, await delivery.run_cancellable(call))

    def _run(self, delivery: Delivery) -> None:
        if not self._begin(delivery):
            return
        try:
            try:
                django_connections.close_broken()
                self.handler.call(delivery, on_loop(self.loop))
            finally:
                self.cleanup()
        except BaseException as error:  # noqa: BLE001 - no handler ends the worker
            self._end(delivery, error)
        else:
            self._end(delivery, None)

    def _begin(self, delivery: Delivery) -> bool:
        with self.changed:
            if delivery.cancelled == CANCELLED and delivery in self.unstarted:
                self._settle(self.leases.release, delivery, 0, "")
            self.unstarted.discard(delivery)
            if self.stopping or delivery.cancelled:  # given back, or its lease was lost
                self.suspects.leave([delivery])
                self.slots.release(1)
                self.changed.notify()
                return False
            self.running[delivery] = time.monotonic()
            return True

    def _end(self, delivery: Delivery, error: BaseException | None) -> None:
        with self.changed:
            self.pace.add(time.monotonic() - self.running.pop(delivery))
            self.slots.release(1)
            self.changed.notify()
            if delivery in self.timed_out:
                self.timed_out.remove(delivery)
                error = self.handler.timeout_error()
            if delivery in self.abandoned:
                self.abandoned.remove(delivery)
            elif delivery.cancelled == CANCELLED:  # this frees its key, without a retry
                self._settle(self.leases.release, delivery, 0, "")
            elif isinstance(error, Snooze):
                self._settle(self.leases.snooze, delivery, error)
            elif delivery.cancelled == INTERRUPTED and not isinstance(
                error, FinalError
            ):
                self._settle(self.leases.interrupt, delivery)
            elif error is not None:
                self._settle(self._fail, delivery, error)
            else:
                self.leases.held.pop(delivery, None)
                self.settling += 1
                self.succeeded.append(delivery)
                if len(self.succeeded) == 1:
                    self.acknowledger.submit(self._acknowledge)

    def _acknowledge(self) -> None:
        """Acknowledge together whatever has succeeded during the previous request."""
        if self.running or self.unstarted:  # a request costs more than quick handlers
            time.sleep(0.002)
        with self.changed:
            batch, self.succeeded = self.succeeded, []
        try:
            self.leases.acknowledge(batch)
        finally:
            self._settled(batch)

    def _fail(self, delivery: Delivery, error: BaseException) -> None:
        if isinstance(error, RetryAfter):
            delay = error.timeout_seconds
        else:
            delay = backoff(delivery)
            log.error("message %s failed", delivery.id, exc_info=error)
        self.leases.fail(delivery, delay, error)

    def _settle(
        self, release: Callable[..., object], delivery: Delivery, *args: object
    ) -> None:
        self.leases.held.pop(delivery, None)
        self.settling += 1
        future = self.releasers.submit(release, delivery, *args)
        future.add_done_callback(lambda _: self._settled([delivery]))

    def _settled(self, batch: list[Delivery]) -> None:
        self.suspects.leave(batch)
        with self.changed:
            self.settling -= len(batch)
            self.changed.notify()
