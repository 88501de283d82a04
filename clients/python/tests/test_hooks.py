import runpy
from contextlib import suppress
from pathlib import Path

import pytest
import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from tercet_queue import TercetError, Topic, set_hooks
from tercet_queue.testing import run_handler

EXAMPLE = Path(__file__).parents[3] / "examples/python"
topic = Topic("t", int)


async def fail(number: int):
    await topic.send_async(number)
    raise LookupError(number)


def test_a_hook_cannot_hide_a_failure(node):
    set_hooks(send=lambda *_: suppress(Exception), handle=lambda _: suppress(Exception))
    node.script(node.refuse(403, "forbidden"))
    pytest.raises(TercetError, run_handler, topic.handler("g")(fail), 1)


def test_opentelemetry(node):
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(export.SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    runpy.run_path(str(EXAMPLE / "otel_hooks.py"))
    topic.send_batch([1, 2])
    headers, _ = node.requests[0].messages[1]
    pytest.raises(
        LookupError, run_handler, topic.handler("g")(fail), 2, headers=headers
    )
    send, inner_send, process = exporter.get_finished_spans()
    assert process.parent.span_id == send.context.span_id
    assert inner_send.parent.span_id == process.context.span_id
    assert not process.status.is_ok


def test_sentry():
    events = []

    class Memory(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.append(envelope.get_event())

    sentry_sdk.init(
        dsn="http://key@127.0.0.1/1", transport=Memory, default_integrations=False
    )
    runpy.run_path(str(EXAMPLE / "sentry_hooks.py"))
    pytest.raises(LookupError, run_handler, topic.handler("g")(fail), 1)
    (event,) = events
    assert event["tags"]["topic"] == "t"
    assert event["exception"]["values"][0]["type"] == "LookupError"
