"""Fills queues and prints Celery's own counts for ../jobqueues_test.go. Its argument is transport options in JSON."""

import json
import os
import subprocess
import sys
import time

from celery import Celery
from kombu import Exchange, Queue

options = json.loads(sys.argv[1])
app = Celery("jobs", broker=os.environ["VALKEY_URL"])
app.conf.broker_transport_options = options
app.conf.task_queues = [Queue("celery"), Queue("timed"), Queue("feeds", Exchange("news", "topic"), "feed.#")]


@app.task(name="job")
def job(*args: object, **kwargs: object) -> None:
    pass


if sys.argv[2:] == ["work"]:
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--queues=timed"])

for priority in [*range(10), None, 9, 200]:
    job.apply_async(priority=priority)
job.apply_async(["Müller"], {"n": 1}, queue="images", priority=5)
job.apply_async(["pickled"], serializer="pickle")
job.apply_async(queue="feeds", routing_key="feed.eu")
for countdown in (1800, 1800, 7200):
    job.apply_async(queue="timed", countdown=countdown)
worker = subprocess.Popen([sys.executable, "-B", *sys.argv, "work"])
scheduled = []
while len(scheduled) < 3:
    scheduled = sum((app.control.inspect().scheduled() or {}).values(), [])

with app.connection() as connection:
    for name in ("celery", "images", "feeds", "timed"):
        print("queue", json.dumps({
            "name": options.get("global_keyprefix", "") + name,
            "waiting": connection.default_channel.queue_declare(name).message_count,
            "delayed": sum(task["request"]["delivery_info"]["routing_key"] == name for task in scheduled),
        }))
print("counted all", flush=True)
time.sleep(3600)
