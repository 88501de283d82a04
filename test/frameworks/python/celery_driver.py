"""The Celery driver."""

import os
import sys
import tempfile

from celery import Celery, beat, signals

import protocol

url = os.environ["VALKEY_URL"]
if nodes := protocol.NODES:
    url = ";".join(f"sentinel://{node}" for node in nodes)
app = Celery("jobs", broker=url, backend=url)
app.conf.task_acks_late = True
app.conf.broker_transport_options = {"master_name": "mymaster"}
app.conf.result_backend_transport_options = {"master_name": "mymaster"}
# A job whose acknowledgement was lost returns after this. The default is an hour.
app.conf.broker_transport_options["visibility_timeout"] = 3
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
        job.apply_async([name], ignore_result=True, **OPTIONS.get(name, {}))


if sys.argv[1] == "produce":
    protocol.produce(add)
else:
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle"])
