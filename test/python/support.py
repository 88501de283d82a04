"""Helpers for the tests, which test/e2e runs beside the output of `tercet init`."""

import base64
import os
import socket
import subprocess
import time
import unittest

import httpx2

from tercet_queue.client import client

http = httpx2.Client(base_url=os.environ["TERCET_URL"], timeout=60, **client().options)


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.05)


def receive(topic, most=1, wait=50):
    headers = {
        "Accept": "application/json",
        "Tercet-Wait-Seconds": str(wait),
        "Vqs-Max-Messages": str(most),
        "Vqs-Visibility-Timeout-Seconds": "3600",
    }
    response = http.post(f"/api/v3/topic/{topic}/consumer/test", headers=headers)
    messages = response.json()["messages"] if response.content else []
    return [m | {"body": base64.b64decode(m["body"]).decode()} for m in messages]


def tercet(*args):
    return subprocess.check_output(["tercet", *args], text=True)


def await_output(text, *args):
    """Return the output of a command once it has the text."""
    deadline = time.monotonic() + 60
    while text not in (output := tercet(*args)):
        assert time.monotonic() < deadline, f"no {text!r} in {output}"
        time.sleep(0.2)
    return output


def start(*command, **options):
    process = subprocess.Popen(["setpriv", "--pdeathsig=TERM", *command], **options)
    unittest.addModuleCleanup(process.wait)
    unittest.addModuleCleanup(process.terminate)
    return process


def serve(*command):
    """Start a server on the file descriptor {}, and return its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd = listener.fileno()
        start(*[word.format(fd) for word in command], pass_fds=[fd])
        return f"http://127.0.0.1:{listener.getsockname()[1]}"
