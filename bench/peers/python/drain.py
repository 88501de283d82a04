"""The Python workers of `tercet-peers workers`; workers.go describes the arguments."""

import itertools
import os
import sys

url, name, payload_bytes, concurrency, warmup, total = sys.argv[1:]
marks = {int(warmup), int(total)}
handled = itertools.count(1)


def handle(payload: dict[str, str]) -> None:
    if (count := next(handled)) in marks:
        os.write(1, b"%d\n" % count)  # Celery redirects sys.stdout


def run_tercet() -> None:
    from tercet_queue import subscribe
    from tercet_queue.worker import run

    os.environ["TERCET_URL"] = url
    subscribe(topic=name, consumer_group="g", concurrency=int(concurrency))(handle)
    run()


def run_celery() -> None:
    from celery import Celery

    app = Celery(broker=url)
    app.conf.update(task_default_queue=name, task_acks_late=True)
    app.conf.update(worker_prefetch_multiplier=0)  # no limit, which is faster
    task = app.task(handle)
    for _ in range(int(total)):
        task.delay({"text": "x" * int(payload_bytes)})
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    app.worker_main(["--quiet", "worker", "-P", "threads", "-c", concurrency, *quiet])


if url.startswith("redis:"):
    run_celery()
else:
    run_tercet()
