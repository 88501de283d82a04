"""A request in a thread of its own, so that its caller can leave a silent node.

Nothing can wake a thread that is connecting, so the caller's thread only waits.
"""

import contextvars
from collections.abc import Callable
from queue import SimpleQueue

import httpx2

from .nodes import Node, Nodes

Outcome = httpx2.Response | BaseException
# A flight reports its outcome, and before that None if its node is left.
Events = SimpleQueue[tuple["Flight", Outcome | None]]


class Flight:
    def __init__(self, nodes: Nodes, node: Node, events: Events) -> None:
        self.nodes, self.node, self.events = nodes, node, events

    def start(self, send: Callable[[str], httpx2.Response]) -> None:
        context = contextvars.copy_context()

        def run() -> None:
            outcome = outcome_of(lambda: context.run(send, self.node.url))
            if isinstance(outcome, httpx2.Response):
                self.nodes.note_response(self.node, outcome)
            self.abandon()
            self.events.put((self, outcome))

        self.nodes.watch(self.node, self._on_leave)
        started = self.nodes.start(run)
        if not started:
            run()

    def abandon(self) -> None:
        """Stop watching its node. The request runs until its response or timeout."""
        self.nodes.unwatch(self.node, self._on_leave)

    def _on_leave(self) -> None:
        self.events.put((self, None))


def outcome_of(send: Callable[[], httpx2.Response]) -> Outcome:
    try:
        return send()
    except BaseException as error:  # noqa: BLE001 - `response_of` raises it
        return error


def response_of(outcome: Outcome) -> httpx2.Response:
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome
