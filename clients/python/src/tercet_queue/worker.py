"""Runs the registered handlers until SIGTERM or SIGINT.

The main thread's event loop runs only `async def` handlers. Polls, acknowledgements,
renewals, time limits and the shutdown have threads, so a handler cannot block them.
"""

import asyncio
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from .client import TercetError, client, full_name, log
from .consumer import Consumer
from .handler import CONCURRENCY, handlers
from .health import serve_health
from .jobs import Jobs
from .outbox_relay import POLL_SECONDS, Relay
from .slots import Slots
from .suspects import Suspects

__all__ = ["run"]

TICK_SECONDS = 0.05
CLEANUP_SECONDS = 3  # after the shutdown timeout, for cancelled handlers to end
EXIT_SECONDS = 4.5  # after the shutdown timeout, to also release messages and exit
POLL_END_SECONDS = 5  # for a node to end an interrupted poll


def run(
    *,
    concurrency: int | None = None,
    shutdown_timeout: float = 15,
    health_port: int | None = None,
    cleanup: Callable[[], object] = lambda: None,
    outbox: object = None,
    outbox_interval: float = POLL_SECONDS,
    receive_ahead: bool = True,
) -> None:
    """Handle messages until a signal, and then exit the process.

    At most `concurrency` handlers run at once, of all topics together. After a signal
    they have `shutdown_timeout` seconds, and the process ends within five more.
    `cleanup` is called after each synchronous handler, in its thread.
    With `outbox`, a database as for `flush_outbox`, the worker also relays its rows.
    It looks for them every `outbox_interval` seconds.
    With `receive_ahead`, it buffers quick jobs in groups where that cannot matter.
    """
    if concurrency is not None and not (type(concurrency) is int and concurrency > 0):
        raise ValueError("concurrency must be a positive integer")
    if not shutdown_timeout >= 0:
        raise ValueError("shutdown_timeout must not be negative")
    if health_port is not None and health_port not in range(1, 65536):
        raise ValueError("health_port must be an integer from 1 to 65535")
    if not 0.001 <= outbox_interval <= 3600:
        raise ValueError("outbox_interval must be from 0.001 to 3600 seconds")
    if not handlers and outbox is None:
        sys.exit("no handler is registered: import your handlers before run()")
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    log.setLevel(log.level or logging.INFO)

    async def serve() -> int:
        worker = _Worker(
            concurrency,
            shutdown_timeout,
            cleanup,
            outbox,
            outbox_interval,
            receive_ahead,
        )
        if health_port is not None:
            serve_health(health_port, worker.health)
        return await worker.serve()

    sys.exit(asyncio.run(serve()))


class _Worker:
    def __init__(
        self,
        concurrency: int | None,
        shutdown_timeout: float,
        cleanup: Callable[[], object],
        outbox: object,
        outbox_interval: float,
        receive_ahead: bool,
    ) -> None:
        self.shutdown_timeout = shutdown_timeout
        self.loop, self.pid = asyncio.get_running_loop(), os.getpid()
        self.stopping, self.finished = threading.Event(), asyncio.Event()
        self.signalled = False
        self.exit_status = 0
        self.relay: Relay | None = None
        if outbox is not None:
            self.relay = Relay(outbox, self.stopping, outbox_interval)

        default = concurrency or CONCURRENCY
        limits = {h: h.concurrency or default for h in handlers.values()}
        self.limit = concurrency or sum(limits.values()) or 1
        limits = {h: min(limit, self.limit) for h, limit in limits.items()}
        self.slots = slots = Slots(self.limit)
        rivals = len(limits) - 1 if sum(limits.values()) > self.limit else 0
        # Sharing threads also limits what each of them holds: database connections.
        shared = ThreadPoolExecutor(concurrency) if concurrency else None
        suspects = Suspects()
        self.jobs = [
            Jobs(
                h, limit, slots, suspects, shared or ThreadPoolExecutor(limit), cleanup
            )
            for h, limit in limits.items()
        ]
        self.consumers = [
            Consumer(j, rivals, self.stopping, receive_ahead) for j in self.jobs
        ]

    async def serve(self) -> int:
        signal.signal(signal.SIGINT, self._on_signal)
        signal.signal(signal.SIGTERM, self._on_signal)
        with ExitStack() as stack:
            for jobs in self.jobs:
                stack.enter_context(jobs.leases.renewing(jobs.handler.is_async))
            # No daemons, which the threads that handlers start would inherit.
            receivers = [_start(self._receive, c, daemon=False) for c in self.consumers]
            if self.relay:
                receivers.append(_start(self.relay.run))
            _start(self._supervise, receivers)
            try:
                await self.finished.wait()
            except asyncio.CancelledError:  # a task has ended the loop, as by sys.exit
                self.exit_status = 1
                await self.finished.wait()
        return self.exit_status

    def health(self) -> dict[str, object]:
        # An unready node says so long before it refuses a poll.
        reason = client().nodes.outage() if self.consumers else ""
        failures = (c.failure for c in self.consumers if not c.connected)
        reason = reason or next(filter(None, failures), "")
        return {
            "status": "stopping" if self.stopping.is_set() else "ok",
            "running": sum(len(jobs.running) for jobs in self.jobs),
            "stuck": sum(len(jobs.stuck()) for jobs in self.jobs),
            "connected": not reason and all(c.connected for c in self.consumers),
            **({"reason": reason} if reason else {}),
            **({"outbox": self.relay.health()} if self.relay else {}),
        }

    def _on_signal(self, number: int, frame: object) -> None:
        if os.getpid() != self.pid:  # a handler's child, as of multiprocessing
            os._exit(128 + number)
        self.signalled = True

    def _receive(self, consumer: Consumer) -> None:
        handler = consumer.jobs.handler
        name = f"{full_name(handler.topic)} as group {handler.group}"
        log.info("receiving %s", name)
        try:
            with closing(consumer.poller):
                consumer.receive()
        except Exception as error:  # noqa: BLE001 - the other handlers finish first
            trace = not isinstance(error, TercetError)
            log.error("cannot receive %s: %s", name, error, exc_info=trace)
            self.exit_status = 1

    def _supervise(self, receivers: list[threading.Thread]) -> None:
        while not self.signalled and not self.exit_status:
            self._tick()
            if what := self._exhausted():
                log.error("handlers that ignore their time limit hold %s", what)
                self.exit_status = 1
        deadline = time.monotonic() + self.shutdown_timeout
        self._drain(receivers, deadline)
        if any(jobs.count() for jobs in self.jobs):
            log.warning("exiting before all messages are finished")
        elif not any(receiver.is_alive() for receiver in receivers):
            self.loop.call_soon_threadsafe(self.finished.set)
            # The main thread now exits, unless a handler has left a thread behind.
            while time.monotonic() < deadline + EXIT_SECONDS:
                time.sleep(TICK_SECONDS)
        _start(sys.stdout.flush).join(0.5)  # a full pipe must not prevent the exit
        os._exit(self.exit_status)  # a normal exit would wait for the threads

    def _tick(self) -> None:
        time.sleep(TICK_SECONDS)
        for jobs in self.jobs:
            jobs.enforce_time_limit()
        self.slots.tick()
        for consumer in self.consumers:
            consumer.end_poll_if_busy()

    def _exhausted(self) -> str | None:
        """Name what stuck handlers have used up, if a job type can no longer run."""
        total, on_loop = 0, asyncio.current_task(self.loop)
        for jobs in self.jobs:
            stuck = jobs.stuck()
            total += len(stuck)
            if len(stuck) >= jobs.concurrency:
                return f"all slots of group {jobs.handler.group}"
            if on_loop and any(delivery.task is on_loop for delivery in stuck):
                return "the event loop"
        return "all slots" if total >= self.limit else None

    def _drain(self, receivers: list[threading.Thread], deadline: float) -> None:
        for jobs in self.jobs:
            jobs.stop()
        self.stopping.set()
        log.info("stopping; running handlers have %s s", self.shutdown_timeout)
        polls_end = time.monotonic() + POLL_END_SECONDS
        while (now := time.monotonic()) < deadline + EXIT_SECONDS:
            polling = now < polls_end and any(r.is_alive() for r in receivers)
            if not polling and all(jobs.drained() for jobs in self.jobs):
                return
            for consumer in self.consumers:
                consumer.poller.interrupt()
                if now >= deadline:
                    consumer.jobs.interrupt()
                if now >= deadline + CLEANUP_SECONDS:
                    consumer.jobs.abandon()
            self._tick()


def _start(
    function: Callable[..., object], *args: object, daemon: bool = True
) -> threading.Thread:
    thread = threading.Thread(target=function, args=args, daemon=daemon)
    thread.start()
    return thread
