"""Tests the connections of the Django worker of the project `shop`, on Postgres."""

import glob
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import psycopg

from support import start, until
from tercet_queue import Status, Topic

HANDLERS = """
from asgiref.sync import sync_to_async
from django.db import connection
from tercet_queue import subscribe

def query(_):
    connection.cursor().execute("select pg_sleep(0.01)")

async def query_async(_):
    await sync_to_async(query)(_)

for n in range(10):
    subscribe(topic=f"type{n}", consumer_group="g")(query if n else query_async)
"""


def start_postgres():
    """Return the directory of its socket."""
    directory = tempfile.mkdtemp()
    unittest.addModuleCleanup(shutil.rmtree, directory)
    options = {"cwd": directory}
    if os.getuid() == 0:  # which Postgres refuses
        options["user"] = "nobody"
        shutil.chown(directory, "nobody")
    programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
    subprocess.check_output(
        [f"{programs}/initdb", "-NAtrust", "-Ushop", "data"], **options
    )
    start(f"{programs}/postgres", "-FDdata", "-h", "", "-k", directory, **options)
    until(lambda: subprocess.call([f"{programs}/pg_isready", "-qh", directory]) == 0)
    return directory


class Connections(unittest.TestCase):
    def test_they_are_bounded_and_replaced(self):
        host = start_postgres()
        database = {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None}
        database |= {"HOST": host, "NAME": "postgres", "USER": "shop"}
        with open("shop/settings.py", "a") as settings:
            print("DATABASES['default'] =", database, file=settings)
        Path("queue_handlers.py").write_text(HANDLERS)
        start("python", "-m", "queue_worker")
        self.run_jobs()
        with psycopg.connect(host=host, dbname="template1", user="shop") as admin:
            ended = admin.execute(
                "select pg_terminate_backend(pid, 60000) from pg_stat_activity"
                " where datname = 'postgres' and backend_type = 'client backend'"
            )
            self.assertIn(ended.rowcount, range(2, 12))  # one is for all coroutines
        self.run_jobs()

    def run_jobs(self):
        topics = [Topic(f"type{n}", int) for n in range(10)]
        for topic, id in [(t, id) for t in topics for id in t.send_batch(range(20))]:
            until(lambda t=topic, id=id: t.status(id, "g").state == "acknowledged")
            self.assertEqual(topic.status(id, "g"), Status("acknowledged", 1))
