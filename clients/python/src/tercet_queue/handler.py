"""Registers handlers, and gives each the argument that its annotation asks for."""

import asyncio
import inspect
import json
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, get_args, get_origin, get_type_hints

from vercel import queue as sdk

from . import hooks
from .codec import Codec
from .message import Delivery, Message

RunAsync = Callable[..., object]  # takes an asynchronous function and its argument
Start = Literal["beginning", "end"]
CONCURRENCY = 10
STUCK_SECONDS = 5  # after the time limit, for a cancelled handler to clean up


@dataclass(eq=False)
class Handler:
    function: Callable[..., Any]
    topic: str
    group: str
    concurrency: int | None
    lease: int
    deployment: str | None
    timeout: float | None
    codec: Codec | None  # without one, the annotation selects the parser
    start: Start | None = None

    def __post_init__(self) -> None:
        self.is_async = inspect.iscoroutinefunction(self.function)
        signature = inspect.signature(self.function)
        (parameter,) = signature.bind("the payload").arguments
        hint = get_type_hints(self.function, include_extras=True).get(parameter, Any)
        self.takes = get_origin(hint) or hint
        if self.takes in (Message, sdk.Message):
            (hint,) = get_args(hint) or (Any,)
        self.parse = self.codec.decode if self.codec else _parser(hint)

    def call(self, delivery: Delivery, run_async: RunAsync) -> None:
        """Run any handler to its end. A decorated `async def` looks like a `def`."""
        with hooks.around_handler(lambda: self._message(delivery, delivery.body)):
            result = self.function(self._argument(delivery))
            if inspect.isawaitable(result):
                error = run_async(delivery.run_cancellable, result)
                if isinstance(error, BaseException):
                    raise error

    async def call_async(self, delivery: Delivery) -> None:
        with hooks.around_handler(lambda: self._message(delivery, delivery.body)):
            await self.function(self._argument(delivery))

    def timeout_error(self) -> TimeoutError:
        return TimeoutError(f"the handler exceeded its time limit of {self.timeout} s")

    def _argument(self, delivery: Delivery) -> object:
        body = delivery.body
        if self.codec and delivery.content_type.lower().startswith("text/plain"):
            body = json.dumps(body.decode()).encode()  # "123" stays a string
        payload = self.parse(body)
        if self.takes is Message:
            return self._message(delivery, payload)
        if self.takes is sdk.Message:
            return sdk.Message(payload=payload, metadata=self._metadata(delivery))
        return payload

    def _message(self, delivery: Delivery, payload: object) -> Message[Any]:
        metadata = self._metadata(delivery)
        return Message(payload=payload, metadata=metadata, _delivery=delivery)

    def _metadata(self, delivery: Delivery) -> sdk.MessageMetadata:
        return sdk.MessageMetadata(
            topic=self.topic,
            consumer_group=sdk.SanitizedName(self.group),
            message_id=delivery.id,
            receipt_handle=delivery.receipt,
            delivery_count=delivery.count,
            created_at=delivery.created_at,
            expires_at=delivery.expires_at,
            content_type=delivery.content_type,
        )


def on_loop(loop: asyncio.AbstractEventLoop) -> RunAsync:
    return lambda f, value: asyncio.run_coroutine_threadsafe(f(value), loop).result()


def _parser(hint: Any) -> Callable[[bytes], object]:
    if hint is bytes:
        return bytes
    return bytes.decode if hint is str else Codec(hint).decode


handlers: dict[tuple[str, str], Handler] = {}


def subscribe[F: Callable[..., object]](
    *,
    topic: str,
    consumer_group: str,
    concurrency: int = CONCURRENCY,
    lease: int = 60,
    deployment: str | None = None,
    timeout: float | None = None,
    start: Start | None = None,
) -> Callable[[F], F]:
    """Register a function, synchronous or asynchronous, for a topic's messages.

    A worker runs up to `concurrency` calls at once. After a crash, a message is
    redelivered within `lease` seconds; a running handler's lease is renewed.
    With `deployment`, a worker gets only the messages that were sent with it.
    A call that takes over `timeout` seconds is cancelled, and fails.
    `start` says where a new group begins. Without it, a worker creates no undeclared
    group that would run finished jobs again.
    """
    return registrar(
        topic, consumer_group, concurrency, lease, deployment, timeout, start
    )


def registrar[F: Callable[..., object]](
    topic: str,
    consumer_group: str,
    concurrency: int | None,
    lease: int,
    deployment: str | None,
    timeout: float | None,
    start: Start | None,
    codec: Codec | None = None,
) -> Callable[[F], F]:
    """Check a handler's options, and return the decorator that registers it."""
    if not topic or not consumer_group:
        raise ValueError("topic and consumer_group must not be empty")
    if deployment and not re.fullmatch(r"[A-Za-z0-9_-]{1,256}", deployment):
        raise ValueError("deployment must be 1 to 256 letters, digits, - or _")
    if timeout is not None and not 0 < timeout < threading.TIMEOUT_MAX:
        raise ValueError("timeout must be a positive number of seconds, or None")
    if start not in (None, *get_args(Start)):
        raise ValueError('start must be "beginning", "end" or None')
    no_slots = concurrency is not None and concurrency < 1
    if no_slots or not isinstance(lease, int) or not 1 <= lease <= 3600:
        raise ValueError("concurrency must be positive, and lease 1 to 3600 seconds")

    def register(function: F) -> F:
        if (topic, consumer_group) in handlers:
            raise ValueError(f"group {consumer_group} of {topic} already has a handler")
        handlers[topic, consumer_group] = Handler(
            function,
            topic,
            consumer_group,
            concurrency,
            lease,
            deployment,
            timeout,
            codec,
            start,
        )
        return function

    return register
