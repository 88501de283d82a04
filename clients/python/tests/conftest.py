from unittest.mock import patch

import httpx2
import pytest

from tercet_queue import backend, frames, publish, set_hooks
from tercet_queue.client import client
from tercet_queue.handler import handlers
from tercet_queue.outage import Outage


class Node:
    """Records requests, and stores their messages unless `intercept` responds."""

    def __init__(self):
        self.requests, self.stored = [], []
        self.intercept = lambda request: None

    def __call__(self, request):
        framed = request.url.path.endswith("/batch")
        single = [(request.headers, request.content)]
        request.messages = list(frames.decode(request.content)) if framed else single
        self.requests.append(request)
        if response := self.intercept(request):
            return response
        ids = [body[:20].decode() for _, body in request.messages]
        self.stored += ids
        results = [{"status": "sent", "messageId": id} for id in ids]
        return self.respond({"results": results} if framed else results[0])

    def sizes(self):
        return [len(request.messages) for request in self.requests]

    def script(self, *responses):
        remaining = iter(responses)
        self.intercept = lambda request: next(remaining, None)

    @staticmethod
    def respond(body, status=200):
        return httpx2.Response(status, json=body)

    def refuse(self, status, code):
        outcome = "unknown" if status == 500 else "none"
        body = {"error": code, "code": code, "outcome": outcome, "hint": "the hint"}
        return self.respond(body, status)


@pytest.fixture(autouse=True)
def node(monkeypatch):
    """Replace the network, and the clock, which then advances only by sleeping."""
    node, clock = Node(), [1.0]
    http = httpx2.Client(transport=httpx2.MockTransport(node))
    monkeypatch.setattr(client(), "http", http)
    monkeypatch.setattr(client().nodes, "start", lambda task: False)  # so no ticker
    outage = Outage()
    for module in backend, publish:
        monkeypatch.setattr(module, "outage", lambda: outage)
    monkeypatch.setattr("time.monotonic", lambda: clock[-1])
    monkeypatch.setattr("time.sleep", lambda seconds: clock.append(clock[-1] + seconds))
    with patch.dict(handlers):
        yield node
    set_hooks()
