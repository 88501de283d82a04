"""Receives and handles the messages of one handler."""

import asyncio
import inspect
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import httpx2
from vercel.queue import RetryAfter

from .client import THROTTLED, TercetError, client, log
from .failure import describe
from .handler import Delivery, Handler
from .leases import BATCH_MAX, Leases
from .poll import poll

FATAL = {"unauthorized", "forbidden", "invalid_name"}
RETRY_SECONDS_MAX = 300
REASON_BYTES_MAX = 1024


class Consumer:
    def __init__(self, handler: Handler, cleanup: Callable[[], object]) -> None:
        self.handler = handler
        self.cleanup = cleanup
        self.is_async = inspect.iscoroutinefunction(handler.function)
        self.leases = Leases(handler)
        self.loop = asyncio.get_running_loop()
        self.handler_threads = ThreadPoolExecutor(handler.concurrency)
        self.request_threads = ThreadPoolExecutor(handler.concurrency)
        self.tasks: dict[Delivery, asyncio.Task[None]] = {}
        self.running: set[Delivery] = set()  # those whose handler has not returned
        self.task_ended = asyncio.Event()
        self.succeeded: list[Delivery] = []
        self.next_batch: asyncio.Task[None]
        self.acknowledging = asyncio.Lock()
        self.aborted = False

    async def receive(self, stop: asyncio.Event) -> None:
        """Lease a message for each idle handler, until `stop` or a fatal error."""
        async with httpx2.AsyncClient(**client().options) as http:
            while not stop.is_set():
                idle = self.handler.concurrency - len(self.tasks)
                if not idle:
                    self.task_ended.clear()
                    await self.task_ended.wait()
                    continue
                batch, not_before = [], time.monotonic() + 0.25
                try:
                    batch = await poll(http, self.handler, min(idle, BATCH_MAX))
                except TercetError as error:
                    if error.code in FATAL:
                        raise
                    if error.code not in THROTTLED:
                        log.warning("cannot receive %s: %s", self.handler.topic, error)
                        not_before += 0.75
                for delivery in batch:
                    self.leases.held[delivery] = time.monotonic()
                    self.tasks[delivery] = asyncio.create_task(self._process(delivery))
                if not batch:
                    await asyncio.sleep(not_before - time.monotonic())

    def lease_lost(self, delivery: Delivery) -> None:
        if self.is_async:  # a thread cannot be cancelled, so it keeps its slot
            self.loop.call_soon_threadsafe(self._cancel, delivery)

    def abort(self) -> None:
        """Give up on the running handlers, so that other workers get their messages."""
        for delivery in self.running:
            self.aborted = True
            self._cancel(delivery)

    def _cancel(self, delivery: Delivery) -> None:
        if delivery in self.running:
            self.tasks[delivery].cancel()

    async def _process(self, delivery: Delivery) -> None:
        try:
            await self._call(delivery)
        except BaseException as error:  # noqa: BLE001 - no handler ends the worker
            await self._release(delivery, error)
        else:
            if not self.succeeded:
                self.next_batch = asyncio.create_task(self._acknowledge())
            self.succeeded.append(delivery)
            await self.next_batch
        finally:
            del self.tasks[delivery]
            self.task_ended.set()

    async def _call(self, delivery: Delivery) -> None:
        self.running.add(delivery)
        try:
            if self.is_async:
                result = self.handler(delivery)
            else:
                result = await self.loop.run_in_executor(
                    self.handler_threads, self._call_sync, delivery
                )
            if inspect.isawaitable(result):
                await result
        finally:
            self.running.remove(delivery)
            self.leases.held.pop(delivery, None)

    def _call_sync(self, delivery: Delivery) -> object:
        try:
            return self.handler(delivery)
        except StopIteration as error:  # which a Future cannot hold
            raise RuntimeError("the handler raised StopIteration") from error
        finally:
            self.cleanup()

    async def _acknowledge(self) -> None:
        """Acknowledge together whatever succeeds during the previous request."""
        async with self.acknowledging:
            if self.running:  # a request costs more than quick handlers do
                await asyncio.sleep(0.002)
            batch, self.succeeded = self.succeeded, []
            await self._request(lambda: self.leases.acknowledge(batch))

    async def _release(self, delivery: Delivery, error: BaseException) -> None:
        reason = describe(error, REASON_BYTES_MAX)
        if self.aborted:
            delay, reason = 0, "the worker stopped before the handler finished"
        elif isinstance(error, RetryAfter):
            delay = error.timeout_seconds
        else:
            delay = min(2 ** (delivery.count - 1), RETRY_SECONDS_MAX)
            log.error("message %s failed", delivery.id, exc_info=error)
        await self._request(lambda: self.leases.release(delivery, delay, reason))

    async def _request(self, request: Callable[[], None]) -> None:
        await self.loop.run_in_executor(self.request_threads, request)
