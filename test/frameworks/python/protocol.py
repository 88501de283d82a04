"""What the Python drivers share. See ../doc.go for the protocol."""

import os
import sys
import time
import traceback

NODES = os.environ.get("VALKEY_NODES", "").replace(",", " ").split()
PASSWORDS = os.environ.get("VALKEY_PASSWORD"), os.environ.get("SENTINEL_PASSWORD")
TLS = "VALKEY_CA" in os.environ


def say(event, name):
    os.write(1, f"{event} {name}\n".encode())


def handle(name, first_attempt):
    if name == "retried" and first_attempt:
        say("failed", name)
        raise RuntimeError("first attempt")
    if name.startswith("slow"):
        time.sleep(1)
    say("ran", name)


def produce(add):
    for line in sys.stdin:
        while True:
            try:
                add(line.strip())
                break
            except Exception:
                traceback.print_exc(limit=0)
                time.sleep(0.1)
        say("accepted", line.strip())
