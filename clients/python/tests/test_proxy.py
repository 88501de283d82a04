import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import patch

import httpx2
import pytest

from tercet_queue import TercetError
from tercet_queue.client import Client
from tercet_queue.proxy import proxy_for


@pytest.mark.parametrize(
    "url, no_proxy, proxied",
    [
        ("https://q1.example.com:7300", "", True),
        ("http://q1.example.com:7300", "", False),
        ("https://localhost:7300", "", False),
        ("https://127.0.0.2:7300", "", False),
        ("https://[::1]:7300", "", False),
        ("https://q1.example.com:7300", "*", False),
        ("https://q1.example.com:7300", "other, .Example.com", False),
        ("https://q1.example.com:7300", "q1.example.com:7300", False),
        ("https://q1.example.com:7300", "ample.com,q1.example.com:1,10.0.0.0/8", True),
        ("https://10.1.2.3:7300", "10.0.0.0/8", False),
    ],
)
def test_which_nodes_are_behind_the_proxy(url, no_proxy, proxied):
    variables = {"HTTPS_PROXY": "proxy:3128", "NO_PROXY": no_proxy}
    with patch.dict(os.environ, variables, clear=True):
        assert proxy_for(url) == ("http://proxy:3128" if proxied else None)


def test_requests_and_probes_ask_the_proxy_for_a_tunnel():
    asked = []

    class Proxy(BaseHTTPRequestHandler):
        def do_CONNECT(self):
            asked.append((self.path, self.headers["Proxy-Authorization"]))
            self.send_error(403)

    with HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        url = "https://q1.invalid:7300/queue"
        address = f"http://a:b@127.0.0.1:{proxy.server_port}"
        with patch.dict(os.environ, HTTPS_PROXY=address, TERCET_URL=url, clear=True):
            client = Client()
        with pytest.raises(TercetError, match="403") as raised:
            client.request("POST", "/", str, retry_for=0, untraced=True, copies=False)
        pytest.raises(httpx2.ProxyError, client.nodes.probe, url)
        proxy.shutdown()
    assert not raised.value.outcome_unknown
    assert asked == [("q1.invalid:7300", "Basic YTpi")] * 2
