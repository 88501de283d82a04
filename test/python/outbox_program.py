"""A relay or a writer, the counterpart of test/e2e/clients/outbox/program.js."""

import os
import random
import sys
import threading
import time
import timeit
import uuid

import psycopg

from tercet_queue import (
    OUTBOX_MIGRATION,
    OUTBOX_SCHEMA,
    Topic,
    flush_outbox,
    send_in_transaction,
)
from tercet_queue.worker import run


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"])


def schema():
    print(OUTBOX_SCHEMA, end="")


def migration():
    print(OUTBOX_MIGRATION, end="")


def flush():
    flush_outbox(connect)


def relay(port=None):
    run(outbox=connect, health_port=port and int(port))


def send_bytes(topic):
    with connect() as connection:
        options = {"key": "clé", "headers": {"name": "Zoë 🙂"}}
        send_in_transaction(connection, topic, bytes(range(256)), **options)


def write():
    for _ in range(4):
        threading.Thread(target=write_forever).start()


def write_forever():
    ledger = Topic("ledger", str)
    while True:
        try:
            with connect() as connection:
                entry = f"py-{uuid.uuid4()}"
                ledger.send_in_transaction(connection, entry)
                connection.execute("INSERT INTO ledger VALUES (%s)", [entry])
                time.sleep(random.random() / 10)
                if random.random() < 0.25:
                    connection.rollback()
        except psycopg.Error:
            time.sleep(0.1)


def time_flush():
    print(timeit.timeit(flush, "gc.enable()", number=1))


def time_batch(name, count, payload):
    topic, payloads = Topic(name, str), [payload] * int(count)
    print(timeit.timeit(lambda: topic.send_batch(payloads), "gc.enable()", number=1))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
