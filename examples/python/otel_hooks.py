from collections.abc import Iterator
from contextlib import contextmanager

from opentelemetry import propagate, trace

from tercet_queue import Message, set_hooks

tracer = trace.get_tracer("shop")


@contextmanager
def send(topic: str, headers: dict[str, str]) -> Iterator[None]:
    with tracer.start_as_current_span(f"send {topic}", kind=trace.SpanKind.PRODUCER):
        propagate.inject(headers)
        yield


@contextmanager
def handle(message: Message[bytes]) -> Iterator[None]:
    name = f"process {message.metadata.topic}"
    parent = propagate.extract(message.headers)
    with tracer.start_as_current_span(name, parent, trace.SpanKind.CONSUMER):
        yield


set_hooks(send=send, handle=handle)
