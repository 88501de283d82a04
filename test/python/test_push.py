"""Tests the route of the server that the command in SERVER starts."""

import base64
import hmac
import json
import os
import subprocess
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from handler_cases import HandlerCases
from support import await_output, http, receive, serve
from tercet_queue import Topic, send

SECRET = os.environ["TERCET_WEBHOOK_SECRET"]


def subscribe(topic, url, retry=1):
    subscription = {"topic": topic, "consumerGroup": "a_group", "url": url}
    settings = {"type": "queue/v1beta", "secret": SECRET, "retryAfterSeconds": retry}
    http.post("/v1/subscriptions", json=subscription | settings).raise_for_status()


def sign(id, at, body, secret):
    key, signed = base64.b64decode(secret[6:]), f"{id}.{at}.{body}".encode()
    signature = base64.b64encode(hmac.digest(key, signed, "sha256"))
    headers = {"webhook-id": id, "webhook-timestamp": str(at)}
    return headers | {"webhook-signature": b"v1,\xe9 v1," + signature}


class Push(HandlerCases, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.url = serve(*os.environ["SERVER"].split()) + "/api/queues"
        for topic in "typed", "binary", "wrapped", "later", "failing", "preview__*":
            subscribe(topic, cls.url)
        subscribe("hanging", cls.url, retry=600)

    def test_manifest(self):
        command = ["tercet", "apply", "-f", "tercet.yaml", "--prune"]
        env = os.environ | {"APP_URL": self.url.removesuffix("/api/queues")}
        result = subprocess.run(command, env=env, capture_output=True, check=True)
        self.assertNotIn(b"WARNING", result.stdout + result.stderr)
        self.timeline("orders", {}, "no handler for group process-order")

    def test_signature(self):
        id, now = send("pinned", "signed"), int(time.time())
        event = {"queueName": "pinned", "consumerGroup": "a_group", "messageId": id}
        body = json.dumps({"data": event})

        def push(content=body, secret=SECRET, at=now):
            headers = sign(id, at, body, secret)
            return http.post(self.url, content=content, headers=headers).status_code

        self.assertEqual(http.post(self.url, content=body).status_code, 401)
        self.assertEqual(push(secret="whsec_" + "A" * 32), 401)
        self.assertEqual(push(content=body + " "), 401)
        self.assertEqual(push(at=now - 600), 401)
        self.assertEqual(receive("pinned-out", wait=0), [])
        self.assertEqual([push(), push()], [204, 204])
        self.assertEqual(len(receive("pinned-out", 10)), 1)

    def test_a_late_failure_is_recorded_without_its_response(self):
        id, now = send("late", 1), int(time.time())
        event = {"queueName": "late", "consumerGroup": "a_group", "messageId": id}
        body = json.dumps({"data": event})
        headers = sign(id, now, body, SECRET) | {"tercet-retry-after-seconds": "0"}
        response = http.post(self.url, content=body, headers=headers)
        self.assertEqual(response.status_code, 500)
        status = Topic("late", int).status(id, "a_group")
        self.assertEqual(status.state, "ready")
        self.assertIn("after the proxy's timeout", status.last_error)

    def test_a_snooze_raises_no_delivery_count(self):
        id, now = send("counted", 1), int(time.time())
        event = {"queueName": "counted", "consumerGroup": "a_group", "messageId": id}
        body = json.dumps({"data": event})
        for _ in range(2):
            http.post(self.url, content=body, headers=sign(id, now, body, SECRET))
        self.assertEqual([m["body"] for m in receive("counted-out", 10)], ["1", "1"])

    def test_a_final_error_makes_a_dead_letter(self):
        http.put("/v1/topics/final/groups/a_group", json={"settings": {"park": True}})
        subscribe("final", self.url, retry=600)
        id = send("final", 7)
        await_output("FinalError: no order 7", "parked", "list", "final", "a_group")
        self.assertEqual(Topic("final", int).status(id, "a_group").deliveries, 1)

    def test_a_preview_reaches_no_handler_of_production(self):
        self.timeline("preview__a__typed", {"id": 1}, "HTTP 421")

    def test_a_long_job_behind_a_proxy_runs_once(self):
        url, pushes, gave_up = self.url, [], threading.Event()

        class Proxy(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                request = {"content": body, "headers": dict(self.headers)}
                pushes.append(body)
                threading.Thread(target=http.post, args=[url], kwargs=request).start()
                gave_up.wait()
                self.send_error(503)

        with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            subscribe("slow", f"http://127.0.0.1:{proxy.server_port}")
            id = send("slow", "job")
            self.assertEqual(receive("slow-out")[0]["body"], "started")
            gave_up.set()
            self.assertEqual(receive("slow-out")[0]["body"], "1")
            await_output("acknowledged", "message", "show", "slow", id)
            proxy.shutdown()
        self.assertEqual(len(pushes), 1)
