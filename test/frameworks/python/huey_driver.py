"""The Huey driver. It connects only through Sentinel, and its jobs have no options."""

import os
import sys

from huey import RedisHuey

import protocol
from rq_driver import connection

huey = RedisHuey("jobs", connection_pool=connection.connection_pool)


@huey.task()
def job(name):
    protocol.handle(name, False)
    return name


if sys.argv[1] == "produce":
    protocol.produce(job)
else:
    protocol.say("ready", "worker")
    huey.create_consumer(workers=int(os.environ["CONCURRENCY"])).run()
