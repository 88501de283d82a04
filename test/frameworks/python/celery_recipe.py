"""The manual's application for Celery."""

import ssl
import weakref

import redis
from celery import Celery, bootsteps
from celery.backends.redis import SentinelBackend
from kombu.transport.redis import SentinelChannel

from recipe import FollowLeader, nodes, password, sentinel_kwargs


class LeaveTogether(FollowLeader):
    connections = weakref.WeakSet()

    def connect_to(self, address: tuple[str, int]) -> None:
        self.connections.add(self)
        super().connect_to(address)

    def read_response(self, *args: object, **options: object) -> object:
        try:
            return super().read_response(*args, **options)
        except redis.TimeoutError:
            for connection in list(self.connections):
                connection.disconnect()
            raise


class PingBroker(bootsteps.StartStopStep):
    requires = ["celery.worker.consumer.tasks:Tasks"]

    def start(self, consumer):
        client = consumer.connection.default_channel.client.client()
        consumer.timer.call_repeatedly(1, client.ping)


SentinelChannel.connection_class_ssl = SentinelBackend.connection_class_ssl = LeaveTogether
url = ";".join(f"sentinel://:{password}@{node}" for node in nodes)
app = Celery("jobs", broker=url, backend=url)
app.conf.task_acks_late = app.conf.result_backend_always_retry = True
app.conf.broker_use_ssl = app.conf.redis_backend_use_ssl = {"ssl_cert_reqs": ssl.CERT_REQUIRED}
options = {"master_name": "mymaster", "sentinel_kwargs": sentinel_kwargs}
app.conf.broker_transport_options = app.conf.result_backend_transport_options = options
app.steps["consumer"].add(PingBroker)
