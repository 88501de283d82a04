"""The RQ driver."""

import os
import sys
from datetime import timedelta

import redis
from rq import Queue, SimpleWorker, Retry, get_current_job

import protocol
from sentinel import nodes, password, sentinel


class FollowLeader(redis.SentinelManagedConnection):
    def send_packed_command(self, command: list[bytes], check_health: bool = True) -> None:
        self.connect()
        super().send_packed_command(command, check_health)


JOB = "rq_driver.job"
if protocol.TLS:
    from rq_recipe import connection
elif nodes:
    patience = redis.retry.Retry(redis.backoff.ConstantBackoff(0.2), retries=300)
    connection = sentinel.master_for(
        "mymaster", password=password, socket_timeout=2, retry=patience, connection_class=FollowLeader)
else:
    connection = redis.Redis.from_url(os.environ["VALKEY_URL"])
queues = {name: Queue(name, connection=connection) for name in ("high", "default", "low")}


def job(name):
    protocol.handle(name, get_current_job().retries_left == 1)
    if name == "periodic":  # The job schedules its next run.
        add(name)
    return name


def add(name):
    queue = queues.get(name, queues["default"])
    if name in ("delayed", "periodic"):
        queue.enqueue_in(timedelta(seconds=2), JOB, name)  # RQ rounds down to a second.
    else:
        retry = Retry(max=1) if name == "retried" else None
        queue.enqueue(JOB, name, job_id=f"job-{name}", retry=retry)


if __name__ == "__main__" and sys.argv[1] == "produce":
    protocol.produce(add)
elif __name__ == "__main__":
    worker = SimpleWorker(list(queues.values()), connection=connection, worker_ttl=16)
    protocol.say("ready", "worker")
    worker.work(with_scheduler=True, logging_level="WARNING")
