"""Each driver creates the outbox table, and no migration tool then drops it."""

import asyncio
import os
import re
import unittest

import django
import psycopg
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django.core.management import call_command
from django.db import connection as django_connection
from django.db import migrations
from sqlalchemy.ext.asyncio import create_async_engine

from tercet_queue import (
    OUTBOX_MIGRATION,
    OUTBOX_SCHEMA,
    send_in_transaction,
    send_in_transaction_async,
)
from test_outbox import ENGINE_URL, connect  # which also configures Django

MANUAL = os.path.join(os.path.dirname(__file__), "../../docs/transactions.md")


def run(statement):
    with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


class Migrations(unittest.TestCase):
    def setUp(self):
        run("DROP TABLE IF EXISTS tercet_outbox")
        run("DROP SCHEMA IF EXISTS tercet_queue CASCADE")
        self.engine = sqlalchemy.create_engine(ENGINE_URL)
        self.addCleanup(self.engine.dispose)

    def write(self):
        with connect() as connection:
            send_in_transaction(connection, "t", 1)

    def assert_one_row(self):
        self.assertEqual(run("SELECT topic FROM tercet_queue.tercet_outbox"), [("t",)])

    def proposed_by_alembic(self, **options):
        with self.engine.connect() as connection:
            context = MigrationContext.configure(connection, opts=options)
            return [
                diff[0] for diff in compare_metadata(context, sqlalchemy.MetaData())
            ]

    def test_psycopg(self):
        run(OUTBOX_MIGRATION)
        self.write()
        self.assert_one_row()

    def test_asynchronous_sqlalchemy(self):
        async def create_and_write(driver):
            engine = create_async_engine(ENGINE_URL.set(drivername=driver))
            async with engine.begin() as connection:
                await connection.execute(sqlalchemy.text(OUTBOX_MIGRATION))
                await send_in_transaction_async(connection, "t", 1)
            await engine.dispose()

        for driver in "postgresql+psycopg", "postgresql+asyncpg":
            self.setUp()
            asyncio.run(create_and_write(driver))
            self.assert_one_row()

    def test_alembic(self):
        with self.engine.begin() as connection:
            Operations(MigrationContext.configure(connection)).execute(OUTBOX_MIGRATION)
        self.write()
        self.assert_one_row()
        self.assertEqual(self.proposed_by_alembic(), [])

        self.assertIn("remove_table", self.proposed_by_alembic(include_schemas=True))
        with open(MANUAL) as manual:
            (option,) = re.findall(r"`(include_name=.*?)`", manual.read())
        options = eval(f"dict({option})")
        self.assertEqual(self.proposed_by_alembic(include_schemas=True, **options), [])

    def test_alembic_proposes_to_drop_a_table_beside_the_applications(self):
        run(OUTBOX_SCHEMA)
        self.assertIn("remove_table", self.proposed_by_alembic())

    def test_django(self):
        django.setup()
        migration = migrations.Migration("0001_outbox", "shop")
        migration.operations = [migrations.RunSQL(OUTBOX_MIGRATION)]
        with django_connection.schema_editor() as editor:
            migration.apply(migrations.state.ProjectState(), editor)
        self.write()
        call_command("migrate", verbosity=0)
        call_command("flush", interactive=False, verbosity=0)
        self.assert_one_row()
