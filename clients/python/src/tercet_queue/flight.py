"""A request in a thread of its own, so that its caller can leave its node.

Nothing can wake a thread that is connecting, so the caller's thread only waits.
"""

import contextvars
from collections.abc import Callable, Iterator
from queue import SimpleQueue

import httpx2

from .nodes import Node, Nodes, Watcher

CHUNK_BYTES = 32 << 10  # an upload stalls if one takes 5 s

Outcome = httpx2.Response | BaseException
# A flight reports its outcome, and before that None if it is left or stalls.
Events = SimpleQueue[tuple["Flight", Outcome | None]]


class Flight:
    def __init__(
        self, nodes: Nodes, node: Node, events: Events, may_stall: bool = False
    ) -> None:
        self.nodes, self.node, self.events = nodes, node, events
        self.watcher = Watcher(lambda: events.put((self, None)), may_stall)

    def start(self, send: Callable[[str], httpx2.Response]) -> None:
        context = contextvars.copy_context()

        def run() -> None:
            outcome = outcome_of(lambda: context.run(send, self.node.url))
            if isinstance(outcome, httpx2.Response):
                self.nodes.note_response(self.node, outcome)
            self.abandon()
            self.events.put((self, outcome))

        self.nodes.watch(self.node, self.watcher)
        started = self.nodes.start(run)
        if not started:
            run()

    def abandon(self) -> None:
        """Stop watching its node. The request runs until its response or timeout."""
        self.nodes.unwatch(self.node, self.watcher)

    def upload(self, body: bytes) -> Iterator[bytes]:
        """Yield a large body in parts, each of which counts as progress."""
        for start in range(0, len(body), CHUNK_BYTES):
            yield body[start : start + CHUNK_BYTES]
            self.watcher.idle_ticks = 0


def outcome_of(send: Callable[[], httpx2.Response]) -> Outcome:
    try:
        return send()
    except BaseException as error:  # noqa: BLE001 - `response_of` raises it
        return error


def response_of(outcome: Outcome) -> httpx2.Response:
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome
