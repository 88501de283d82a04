"""Registers handlers, and gives each the argument that its annotation asks for."""

import inspect
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

from pydantic import TypeAdapter
from vercel.queue import Message, MessageMetadata, SanitizedName

F = TypeVar("F", bound=Callable[..., object])


@dataclass(eq=False)
class Delivery:
    id: str
    receipt: str
    count: int
    created_at: datetime
    expires_at: datetime | None
    content_type: str
    body: bytes


@dataclass
class Handler:
    function: Callable[..., object]
    topic: str
    group: str
    concurrency: int
    lease: int
    deployment: str | None

    def __post_init__(self) -> None:
        signature = inspect.signature(self.function)
        (parameter,) = signature.bind("the payload").arguments
        hint = get_type_hints(self.function, include_extras=True).get(parameter, Any)
        self.takes_message = Message in (hint, get_origin(hint))
        if self.takes_message:
            (hint,) = get_args(hint) or (Any,)
        self.parse: Callable[[bytes], object]
        if hint is bytes:
            self.parse = bytes
        elif hint is str:
            self.parse = bytes.decode
        else:
            self.parse = TypeAdapter(hint).validate_json

    def __call__(self, delivery: Delivery) -> object:
        payload = self.parse(delivery.body)
        if not self.takes_message:
            return self.function(payload)
        metadata = MessageMetadata(
            topic=self.topic,
            consumer_group=SanitizedName(self.group),
            message_id=delivery.id,
            receipt_handle=delivery.receipt,
            delivery_count=delivery.count,
            created_at=delivery.created_at,
            expires_at=delivery.expires_at,
            content_type=delivery.content_type,
        )
        return self.function(Message(payload=payload, metadata=metadata))


handlers: dict[tuple[str, str], Handler] = {}


def subscribe(
    *,
    topic: str,
    consumer_group: str,
    concurrency: int = 10,
    lease: int = 60,
    deployment: str | None = None,
) -> Callable[[F], F]:
    """Register a function, synchronous or asynchronous, for a topic's messages.

    A worker runs up to `concurrency` calls at once. After a crash, a message is
    redelivered within `lease` seconds; a running handler's lease is renewed.
    With `deployment`, a worker gets only the messages that were sent with it.
    """
    if not topic or not consumer_group:
        raise ValueError("topic and consumer_group must not be empty")
    if deployment and not re.fullmatch(r"[A-Za-z0-9_-]{1,256}", deployment):
        raise ValueError("deployment must be 1 to 256 letters, digits, - or _")
    if concurrency < 1 or not isinstance(lease, int) or not 1 <= lease <= 3600:
        raise ValueError("concurrency must be positive, and lease 1 to 3600 seconds")

    def register(function: F) -> F:
        if (topic, consumer_group) in handlers:
            raise ValueError(f"group {consumer_group} of {topic} already has a handler")
        handlers[topic, consumer_group] = Handler(
            function, topic, consumer_group, concurrency, lease, deployment
        )
        return function

    return register


def parse_time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))
