import hashlib
import os
import socket
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest.mock import patch

from vercel.queue.sync import ALL_DEPLOYMENTS, QueueClient

from support import http, receive, serve
from tercet_queue import TercetError, send

INSTRUMENTED = """
import sentry_sdk
from tercet_queue import send

# Sentry adds no header to a request to its own host, so that must not be the node's.
sentry_sdk.init(dsn="http://key@127.0.0.2/1", transport=type(
    "Discard", (sentry_sdk.Transport,), {"capture_envelope": lambda *_: None}))
send("instrumented", 1)
send("instrumented", 2, headers={"baggage": "a=1"})
"""

FORKING_AND_EXITING = """
import atexit, os, threading
from tercet_queue import send

send("silent", "parent")
assert all(t.daemon for t in threading.enumerate() if t is not threading.main_thread())
if os.fork():
    assert os.wait()[1] == 0
    atexit.register(send, "silent", "exit")
else:
    send("silent", "child")
"""


class Sender(unittest.TestCase):
    def test_forked_senders_get_their_own_responses(self):
        url = serve("gunicorn", "--preload", "-w4", "-bfd://{}", "forking_app")
        bodies = [str(n) for n in range(200)]
        with ThreadPoolExecutor(8) as pool:
            ids = list(pool.map(lambda body: http.get(f"{url}?{body}").text, bodies))
        stored = {}
        while batch := receive("after-fork", most=10, wait=0):
            stored |= {m["messageId"]: m["body"] for m in batch}
        self.assertTrue(stored == dict(zip(ids, bodies, strict=True)))

    def test_keys_of_any_text(self):
        plain, hashed = ["Łódź", "é", "😀 à"], [" a", "a ", "a\r\nb: c", "ż" * 200]
        for key in plain + hashed:
            send("keys", "first", key=key, idempotency_key=key)
            send("keys", "repeat", key=key, idempotency_key=key)
            (message,) = receive("keys", most=10)
            want = key if key in plain else hashlib.sha256(key.encode()).hexdigest()
            self.assertEqual(message["headers"]["tercet-key"], want)
            send("edits", "old", debounce_key=key, delay=timedelta(hours=1))
            send("edits", "new", debounce_key=key, delay=600, debounce_max_wait=900)
        delayed = http.get("/v1/topics/edits/messages?state=delayed").json()
        self.assertEqual(len(delayed["messages"]), len(plain + hashed))

    def test_http_instrumentation_adds_no_header(self):
        subprocess.run(["python", "-c", INSTRUMENTED], check=True)
        lone, with_header = receive("instrumented", most=10)
        self.assertEqual(lone.get("headers", {}), {})
        self.assertEqual(with_header["headers"], {"baggage": "a=1"})

    def test_a_silent_node_hinders_neither_a_fork_nor_the_exit(self):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            urls = f"http://127.0.0.1:{silent.getsockname()[1]},{http.base_url}"
            env = os.environ | {"TERCET_URL": urls}
            subprocess.run(["python", "-c", FORKING_AND_EXITING], env=env, check=True)
        bodies = [m["body"] for m in receive("silent", most=10)]
        self.assertEqual(bodies, ["parent", "child", "exit"])

    def test_errors(self):
        with self.assertRaisesRegex(TercetError, "invalid_name") as caught:
            send("a/batch", {})
        self.assertFalse(caught.exception.outcome_unknown)
        self.assertRaisesRegex(TercetError, "Retention", send, "a", {}, retention=1)
        self.assertRaisesRegex(TypeError, "countdown", send, "a", {}, countdown=1)

    def test_a_pinned_poller_of_the_sdk_sees_no_other_messages(self):
        variables = {
            "VERCEL_QUEUE_BASE_URL": os.environ["TERCET_URL"],
            "VERCEL_QUEUE_TOKEN": "none",
            "VERCEL_REGION": "iad1",
        }
        send("sdk", 1)
        send("sdk", 2, deployment="old")
        with patch.dict(os.environ, variables, VERCEL_DEPLOYMENT_ID="new"):
            self.assertEqual(list(QueueClient().poll("sdk", "g")), [])
        with patch.dict(os.environ, variables):
            client, payloads = QueueClient(deployment=ALL_DEPLOYMENTS), []
            for delivery in client.poll("sdk", "g", limit=10):
                with delivery as message:
                    payloads.append(message.payload)
        self.assertCountEqual(payloads, [1, 2])
