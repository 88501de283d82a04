"""Serves a worker's health check."""

import json
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer


def serve_health(port: int, report: Callable[[], dict[str, object]]) -> None:
    """Answer any GET, on all interfaces, until the process ends."""

    class Request(BaseHTTPRequestHandler):
        timeout = 5

        def handle(self) -> None:
            with suppress(ConnectionError):  # a probe may not wait for the body
                super().handle()

        def do_GET(self) -> None:
            health = report()
            self.send_response(200 if health["status"] == "ok" else 503)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(health, separators=(",", ":")).encode())

        def log_message(self, format: str, *args: object) -> None:
            pass

    dual = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if dual else socket.AF_INET
    server = ThreadingTCPServer(("", port), Request, bind_and_activate=False)
    server.daemon_threads = True
    server.socket.close()
    server.socket = socket.create_server(("", port), family=family, dualstack_ipv6=dual)
    threading.Thread(target=server.serve_forever, daemon=True).start()
