"""Runs the registered handlers until SIGTERM or SIGINT."""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack

from .client import TercetError, full_name, log
from .consumer import Consumer
from .handler import handlers


def run(
    *, shutdown_timeout: float = 30, cleanup: Callable[[], object] = lambda: None
) -> None:
    """Handle messages. After a signal, handlers have `shutdown_timeout` seconds.

    `cleanup` is called after each synchronous handler, in its thread.
    """
    if not handlers:
        sys.exit("no handler is registered with tercet_queue's @subscribe")
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    log.setLevel(log.level or logging.INFO)
    sys.exit(asyncio.run(_serve(shutdown_timeout, cleanup)))


async def _serve(shutdown_timeout: float, cleanup: Callable[[], object]) -> int:
    stop, status = _stop_on_signal(), 0
    consumers = [Consumer(handler, cleanup) for handler in handlers.values()]

    async def receive(consumer: Consumer) -> None:
        nonlocal status
        name = f"{full_name(consumer.handler.topic)} as group {consumer.handler.group}"
        log.info("receiving %s", name)
        try:
            await consumer.receive(stop)
        except Exception as error:  # noqa: BLE001 - the other handlers finish first
            trace = not isinstance(error, TercetError)
            log.error("cannot receive %s: %s", name, error, exc_info=trace)
            status = 1
            stop.set()

    async def wait_for_handlers(timeout: float) -> None:
        if tasks := [task for c in consumers for task in c.tasks.values()]:
            await asyncio.wait(tasks, timeout=timeout)

    with ExitStack() as stack:
        for consumer in consumers:
            stack.enter_context(consumer.leases.renewing(consumer.lease_lost))
        receivers = [asyncio.create_task(receive(c)) for c in consumers]
        await stop.wait()
        # A response may be on its way, with messages that are already leased.
        await asyncio.wait(receivers, timeout=0.25)
        for receiver in receivers:
            receiver.cancel()
        await asyncio.wait(receivers)
        await wait_for_handlers(shutdown_timeout)
        for consumer in consumers:
            consumer.abort()
        await wait_for_handlers(5)
    if any(c.aborted or c.tasks for c in consumers):
        log.warning("not all messages were finished in %s s", shutdown_timeout)
        sys.stdout.flush()
        os._exit(status)  # a normal exit would wait for the handlers' threads
    return status


def _stop_on_signal() -> asyncio.Event:
    stop, loop, pid = asyncio.Event(), asyncio.get_running_loop(), os.getpid()

    def on_signal(number: int, frame: object) -> None:
        if os.getpid() != pid:  # a handler's child, as of multiprocessing
            os._exit(128 + number)
        if not stop.is_set():
            loop.call_soon_threadsafe(stop.set)

    signal.signal(signal.SIGINT, on_signal)
    signal.signal(signal.SIGTERM, on_signal)
    return stop
