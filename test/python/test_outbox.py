"""Tests the outbox with each driver. test/e2e/clients/outbox tests the relay."""

import json
import os
import unittest
import uuid
from contextlib import contextmanager, suppress

import django.conf
import psycopg
import sqlalchemy
from django.db import connection as django_connection
from django.db import transaction
from psycopg.rows import dict_row
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from support import http, receive
from tercet_queue import (
    Topic,
    flush_outbox,
    flush_outbox_async,
    send_in_transaction,
    send_in_transaction_async,
    set_hooks,
    testing,
)

URL = os.environ["DATABASE_URL"]
ENGINE_URL = sqlalchemy.make_url(URL).set(drivername="postgresql+psycopg")
UNPREPARED = {"prepare_threshold": None}  # as any Engine needs for PgBouncer
CONCURRENCY_KEY = "Vqs-Experimental-Concurrency-Key"
TEXT = "'); %s %(a)s :b \\x00 \0 é🙂"

database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
database |= {"HOST": ENGINE_URL.host, "PORT": ENGINE_URL.port, "USER": "shop"}
django.conf.settings.configure(DATABASES={"default": database})


def connect(**options):
    return psycopg.connect(URL, row_factory=dict_row, **options)


class Case:
    def setUp(self):
        self.topic = Topic(f"t-{uuid.uuid4()}", str)

    def assert_sent(self, *payloads):
        messages = receive(self.topic.name, most=10, wait=0)
        self.assertEqual([json.loads(m["body"]) for m in messages], list(payloads))
        return messages


class Synchronous(Case, unittest.TestCase):
    def check(self, connection, begin, database):
        with suppress(ZeroDivisionError), begin():
            self.topic.send_in_transaction(connection, "rolled back")
            flush_outbox(database)  # must not see the uncommitted row
            raise ZeroDivisionError
        for _ in range(8):  # psycopg prepares a statement after five uses
            with begin():
                self.topic.send_in_transaction(connection, TEXT)
        flush_outbox(database)
        self.assert_sent(*[TEXT] * 8)

    def test_psycopg(self):
        for autocommit in False, True:
            with connect(autocommit=autocommit) as connection:
                self.check(connection, connection.transaction, connect)

    def test_sqlalchemy(self):
        engine = sqlalchemy.create_engine(ENGINE_URL, connect_args=UNPREPARED)
        self.addCleanup(engine.dispose)
        scoped = scoped_session(sessionmaker(engine))
        for connection in engine.connect(), Session(engine), scoped:
            self.check(connection, connection.begin, engine)
            connection.close()
        with self.assertRaisesRegex(TypeError, "not Engine"):
            self.topic.send_in_transaction(engine, "")

    def test_django(self):
        connection = django_connection
        with self.assertRaisesRegex(RuntimeError, "needs an open transaction"):
            self.topic.send_in_transaction(connection, "outside")
        self.check(connection, transaction.atomic, connection)

    def test_invalid_calls_leave_the_transaction_usable(self):
        with connect() as connection:
            for payload, options in (
                (1, {}),
                ("", {"delay": -1}),
                ("", {"key": ""}),
                ("", {"delay": 5, "debounce_max_wait": 9}),
                ("", {"key": "a", "headers": {CONCURRENCY_KEY: "b"}}),
                ("", {"headers": {"Vqs-Idempotency-Key": "k" * 257}}),
                ("", {"headers": {f"h{n}": "" for n in range(129)}}),
                ("", {"headers": {"h": "v" * 16384}}),
                ("", {"headers": {"cookie": "v" * 30000}}),
                ("", {"headers": {"Vqs-Hold-Consumer-Group": "g"}}),
                ("", {"headers": {"Tercet-First-Attempt": "true"}}),
            ):
                with self.assertRaises(ValueError):
                    self.topic.send_in_transaction(connection, payload, **options)
            with self.assertRaisesRegex(ValueError, "name"):
                send_in_transaction(connection, "a/b", 1)
            with self.assertRaisesRegex(TypeError, "or a function"):
                flush_outbox(connection)
            for payload in "first", "duplicate":
                self.topic.send_in_transaction(connection, payload, idempotency_key="k")
        flush_outbox(connect)
        self.assert_sent("first")

    def test_the_largest_message_that_passes_the_call_is_sent(self):
        with connect() as connection:
            for headers in {f"h{n}": "v" for n in range(128)}, {"h": "v" * 16383}:
                self.topic.send_in_transaction(connection, "fits", headers=headers)
        flush_outbox(connect)
        self.assert_sent("fits", "fits")

    def test_a_flush_reports_the_refused_rows(self):
        path = f"/v1/topics/{self.topic.name}"
        http.put(path, json={"retentionMaxSeconds": 86400}).raise_for_status()
        with connect() as connection:
            self.topic.send_in_transaction(connection, "too late", delay=30 * 86400)
            self.topic.send_in_transaction(connection, "next")
        with self.assertLogs("tercet"):
            (row,) = flush_outbox(connect).refused
        self.assertEqual(row.topic, self.topic.name)
        self.assertIn("Vqs-Delay-Seconds", row.error)
        self.assertEqual(flush_outbox(connect).refused, [row])
        self.assert_sent("next")
        with connect() as connection:
            connection.execute("DELETE FROM tercet_outbox WHERE id = %s", [row.id])
        self.assertEqual(flush_outbox(connect).refused, [])

    def test_hook(self):
        @contextmanager
        def trace(topic, headers):
            headers["baggage"] = "user=ada"
            yield

        set_hooks(send=trace)
        with connect() as connection:
            self.topic.send_in_transaction(connection, "traced")
        set_hooks()
        flush_outbox(connect)
        self.assertIn("user=ada", str(self.assert_sent("traced")))

    def test_capture_needs_no_database(self):
        with testing.capture() as sent:
            self.topic.send_in_transaction(None, "captured")
            self.assertEqual(flush_outbox(None).refused, [])
        self.assertEqual([message.payload for message in sent], ["captured"])


class Asynchronous(Case, unittest.IsolatedAsyncioTestCase):
    async def check(self, connection, begin):
        with self.assertRaisesRegex(TypeError, "call send_in_transaction_async"):
            self.topic.send_in_transaction(connection, "")
        with suppress(ZeroDivisionError):
            async with begin():
                await self.topic.send_in_transaction_async(connection, "rolled back")
                raise ZeroDivisionError
        async with begin():
            await self.topic.send_in_transaction_async(connection, TEXT)
            await send_in_transaction_async(connection, self.topic.name, [1])
        await flush_outbox_async(connect)
        self.assert_sent(TEXT, [1])

    async def test_psycopg(self):
        connection = await psycopg.AsyncConnection.connect(URL, autocommit=True)
        async with connection:
            with self.assertRaisesRegex(RuntimeError, "needs an open transaction"):
                await self.topic.send_in_transaction_async(connection, "outside")
            await self.check(connection, connection.transaction)

    async def test_sqlalchemy(self):
        engine = create_async_engine(ENGINE_URL, connect_args=UNPREPARED)
        self.addAsyncCleanup(engine.dispose)
        async with engine.connect() as connection, AsyncSession(engine) as session:
            await self.check(connection, connection.begin)
            await self.check(session, session.begin)
