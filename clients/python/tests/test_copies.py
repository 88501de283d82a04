import threading

import httpx2

from tercet_queue import Topic, backend
from tercet_queue.client import Client


def test_a_receive_outlasts_the_refusal_of_its_copy(monkeypatch, node):
    """The stalled node has leased the message, so the copy finds it taken."""
    monkeypatch.undo()  # the real clock
    refused = threading.Event()

    def respond(request):
        if request.url.host == "a":
            assert refused.wait(30)
            return node.respond({"receipt": "r"})
        if request.url.path == "/livez":
            return node.respond({})
        return node.refuse(409, "leased_elsewhere")

    def result(*args):
        try:
            return Client.result(client, *args)
        finally:
            refused.set()

    transport = httpx2.MockTransport(respond)
    monkeypatch.setenv("TERCET_URL", "http://a,http://b")
    monkeypatch.setattr(httpx2, "HTTPTransport", lambda **_: transport)
    client = Client()
    client.http, client.result = httpx2.Client(transport=transport), result
    assert client.request("POST", "/id/m", lambda body: body["receipt"]) == "r"


def test_a_reschedule_is_not_copied(monkeypatch, node):
    """Its first request could arrive after a later one, and undo that."""
    monkeypatch.undo()  # the real clock
    arrived, left, at_b = threading.Event(), threading.Event(), []

    def respond(request):
        if request.url.host == "a":
            arrived.set()
            assert left.wait(30)
        elif request.url.path != "/livez":
            at_b.append(request.method)
        return node.respond({})

    def leave():
        assert arrived.wait(30)
        client.request("GET", "/", bool)
        left.set()

    transport = httpx2.MockTransport(respond)
    monkeypatch.setenv("TERCET_URL", "http://a,http://b")
    monkeypatch.setattr(httpx2, "HTTPTransport", lambda **_: transport)
    client = Client()
    client.http = httpx2.Client(transport=transport)
    monkeypatch.setattr(backend, "client", lambda: client)
    leaving = threading.Thread(target=leave)
    leaving.start()
    assert Topic("t", int).reschedule("m", 60)
    leaving.join()
    assert at_b == ["GET"]
