"""Each way to send stores what clients/testdata/options.json says."""

import asyncio
import base64
import json
import os
import time
import unittest
import uuid
from contextlib import nullcontext
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg

from support import http
from tercet_queue import (
    BatchError,
    BatchItem,
    TercetError,
    Topic,
    flush_outbox,
    set_hooks,
)

TABLE = Path(__file__).parents[2] / "clients/testdata/options.json"
PAYLOAD = {"text": "é🙂", "list": [1, None]}
NAMES = {
    "idempotencyKey": "idempotency_key",
    "delaySeconds": "delay",
    "retentionSeconds": "retention",
    "deploymentId": "deployment",
}


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"])


def python_options(options):
    options = {NAMES.get(name, name): value for name, value in options.items()}
    if debounce := options.pop("debounce", None):
        options["debounce_key"] = debounce["key"]
        options["debounce_max_wait"] = debounce.get("maxWaitSeconds")
    return options


def send(topic, options):
    topic.send(PAYLOAD, **options)


def among_others(topic, options):
    async def all_at_once():
        sends = [topic.send_async(None) for _ in range(4)]
        sends.insert(2, topic.send_async(PAYLOAD, **options))
        return await asyncio.gather(*sends, return_exceptions=True)

    for result in asyncio.run(all_at_once()):
        if isinstance(result, Exception):
            raise result


def in_batch(topic, options):
    topic.send_batch([None, BatchItem(PAYLOAD, **options)])


def in_transaction(topic, options):
    with connect() as connection:
        topic.send_in_transaction(connection, PAYLOAD, **options)


def stored(topic):
    path = f"/v1/topics/{topic.name}"
    http.put(path, json={}).raise_for_status()
    for query in "", "?state=delayed":
        for message in http.get(f"{path}/messages{query}").json()["messages"]:
            if payload := json.loads(base64.b64decode(message["body"])):
                timeline = http.get(f"{path}/messages/{message['messageId']}").json()
                began = message["timestamp"]
                yield {
                    "payload": payload,
                    "contentType": message["contentType"],
                    "headers": message.get("headers", {}),
                    "deploymentId": message.get("deploymentId"),
                    "delaySeconds": seconds(began, timeline.get("visibleAt", began)),
                    "retentionSeconds": seconds(began, message["expiresAt"]),
                }


def seconds(start, end):
    return round(
        (datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds()
    )


def in_python(row, way):
    """Python sends these messages, and released programs may rely on that."""
    if row["name"] == "an idempotency key of 300 bytes":  # it is hashed
        return {"options": row["options"], "once": True}
    if row["name"] == "an empty idempotency key" and way is in_transaction:
        return {"options": row["options"]}  # the row gets a random one
    return row


class Options(unittest.TestCase):
    def test_table(self):
        self.addCleanup(set_hooks)
        for row in json.loads(TABLE.read_text()):
            for way in send, among_others, in_batch, in_transaction:
                with self.subTest(row["name"], way=way.__name__):
                    self.check(in_python(row, way), way)

    def check(self, row, way):
        hook = row.get("hook", {})
        set_hooks(send=lambda _, headers: nullcontext(headers.update(hook)))
        topic, began = Topic(uuid.uuid4().hex, Any), time.monotonic()
        options = python_options(row["options"])
        if row.get("refused"):
            errors = ValueError, TercetError, BatchError
            self.assertRaises(errors, way, topic, options)
        else:
            for _ in range(2 if row.get("once") else 1):
                way(topic, options)
        self.assertEqual(flush_outbox(connect).refused, [])
        got = list(stored(topic))
        want = {"payload": PAYLOAD, "contentType": "application/json", "headers": {}}
        want |= {"deploymentId": None, "delaySeconds": 0}
        want |= row.get("stored", {})
        if way is in_transaction and got:
            short_by = want["delaySeconds"] - got[0]["delaySeconds"]
            if 0 < short_by <= time.monotonic() - began:
                want["delaySeconds"] -= short_by
        want.setdefault("retentionSeconds", want["delaySeconds"] + 86400)
        self.assertEqual(got, [] if row.get("refused") else [want])
