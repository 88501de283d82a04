"""The Celery driver."""

import os
import sys
import tempfile

from celery import Celery, beat, bootsteps, signals

import protocol
from sentinel import nodes, password, sentinel_kwargs


class PingBroker(bootsteps.StartStopStep):
    requires = ["celery.worker.consumer.tasks:Tasks"]

    def start(self, consumer):
        client = consumer.connection.default_channel.client.client()
        consumer.timer.call_repeatedly(1, client.ping)


url = os.environ["VALKEY_URL"]
if nodes:
    url = ";".join(f"sentinel://:{password}@{node}" for node in nodes)
app = Celery("jobs", broker=url, backend=url)
app.conf.task_acks_late = True
if nodes:
    options = {"master_name": "mymaster", "sentinel_kwargs": sentinel_kwargs, "socket_timeout": 1}
    app.conf.broker_transport_options = app.conf.result_backend_transport_options = options
    app.conf.redis_socket_timeout = 2
    app.steps["consumer"].add(PingBroker)
if protocol.TLS:
    import celery_recipe
    app = celery_recipe.app
# A job whose acknowledgement was lost returns after this. The default is an hour.
app.conf.broker_transport_options["visibility_timeout"] = 8 if protocol.TLS else 3
app.conf.worker_redirect_stdouts = False

OPTIONS = {"delayed": {"countdown": 1}, "low": {"priority": 9}, "high": {"priority": 0}}


@app.task(name="job", bind=True, autoretry_for=(RuntimeError,), default_retry_delay=0.1)
def job(self, name):
    protocol.handle(name, self.request.retries == 0)
    return name


@signals.worker_ready.connect
def ready(**_):
    protocol.say("ready", "worker")


def add(name):
    if name == "periodic":
        app.conf.beat_schedule = {name: {"task": "job", "schedule": 1, "args": [name]}}
        app.conf.beat_schedule_filename = tempfile.mkdtemp() + "/schedule"
        beat.EmbeddedService(app, thread=True).start()
    elif name == "result":
        assert job.delay(name).get() == name
    else:
        job.apply_async([name], ignore_result=not protocol.TLS, **OPTIONS.get(name, {}))


if sys.argv[1] == "produce":
    protocol.produce(add)
else:
    # The recipe is tested with the default pool, whose processes have their own connections to the result backend.
    app.worker_main(["--quiet", "worker", "--concurrency=1" if protocol.TLS else "--pool=solo", "--without-mingle"])
