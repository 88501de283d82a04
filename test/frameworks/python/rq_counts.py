"""Fills queues and prints RQ's own counts for ../jobqueues_test.go. The argument suspend suspends the workers."""

import json
import os
import subprocess
import sys
import time
from datetime import timedelta, timezone

import redis
from rq import Queue, SimpleWorker, suspension

connection = redis.Redis.from_url(os.environ["VALKEY_URL"])
busy, mail, later = (Queue(name, connection=connection) for name in ("busy", "mail:eu", "later"))
if sys.argv[1:] == ["work"]:
    SimpleWorker([busy], connection=connection).work(logging_level="CRITICAL")

for failure_ttl in (None, -1, 1):
    busy.enqueue("math.sqrt", -1, failure_ttl=failure_ttl)
running = busy.enqueue("time.sleep", 3600, job_timeout=3600)
busy.enqueue("math.sqrt", 1, depends_on=running)
busy.enqueue("math.sqrt", 1)
for at_front in (False, False, False, True):
    mail.enqueue("math.sqrt", 1, at_front=at_front)
    time.sleep(0.5)
for queue in (mail, later, later):
    queue.enqueue_in(timedelta(hours=1), "math.sqrt", 1)
Queue("later", connection=connection, serializer="json").enqueue_in(timedelta(hours=1), "math.sqrt", "Müller")
worker = subprocess.Popen([sys.executable, "-B", sys.argv[0], "work"])
while running.get_status() != "started":
    time.sleep(0.1)
time.sleep(2)  # One failed job expires.
if sys.argv[1:] == ["suspend"]:
    suspension.suspend(connection)

for queue in Queue.all(connection):
    failed = queue.failed_job_registry
    print("queue", json.dumps({
        "name": queue.key,
        "paused": bool(suspension.is_suspended(connection)),
        "waiting": queue.count,
        "running": queue.started_job_registry.count,
        "delayed": queue.scheduled_job_registry.count,
        # The property count would delete the expired job.
        "failed": failed.get_job_count(cleanup=False) - len(failed.get_expired_job_ids()),
        "since": min((job.enqueued_at.replace(tzinfo=timezone.utc).timestamp() for job in queue.jobs), default=None),
    }))
print("counted all", flush=True)
time.sleep(3600)
