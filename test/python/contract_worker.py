"""The worker of test/workers. Its argument is sync or async."""

import sys
from os import environ

import httpx2
from vercel.queue import Message

from tercet_queue import FinalError, Snooze, subscribe
from tercet_queue.worker import run

is_async = sys.argv[1] == "async"
http = (httpx2.AsyncClient if is_async else httpx2.Client)(
    timeout=None, trust_env=False, limits=httpx2.Limits(max_connections=None)
)


def post(message):
    query = {"id": message.message_id, "count": message.metadata.delivery_count}
    url = environ["CONTRACT_HANDLER_URL"]
    return http.post(url, params=query, json=message.payload)


def check(response):
    if response.text.startswith("final"):
        raise FinalError(response.text)
    if response.text.startswith("snooze"):
        raise Snooze(1)
    if response.status_code != 200:
        raise RuntimeError(response.text)


def handle(message: Message):
    check(post(message))


async def handle_async(message: Message):
    check(await post(message))


subscribe(
    topic=environ["CONTRACT_TOPIC"],
    consumer_group=environ["CONTRACT_GROUP"],
    concurrency=int(environ["CONTRACT_CONCURRENCY"]),
    lease=int(environ["CONTRACT_LEASE_SECONDS"]),
    start=environ.get("CONTRACT_START"),
)(handle_async if is_async else handle)
run(shutdown_timeout=float(environ["CONTRACT_SHUTDOWN_SECONDS"]))
