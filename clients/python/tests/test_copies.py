import threading

import httpx2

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
