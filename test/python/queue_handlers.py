"""The handlers of a worker and of both routes. TOPIC's results go to TOPIC-out."""

import asyncio
import json
import sys
import time
from dataclasses import dataclass

from vercel.queue import Message, RetryAfter

from tercet_queue import FinalError, Snooze, Topic, send, send_async, subscribe


@dataclass
class Order:
    id: int


def on(topic, **options):
    return subscribe(topic=topic, consumer_group="a_group", **options)


@on("typed")
async def typed(order: Order):
    await send_async("typed-out", repr(order))


@on("binary")
def binary(body: bytes):
    send("binary-out", len(body))


@on("wrapped")
def wrapped(text: str):
    """Return a coroutine, as a decorator around an `async def` may."""
    return send_async("wrapped-out", text)


@on("later")
def later(seconds):
    raise RetryAfter(seconds, "not yet")


@on("slow", lease=6)
def slow(message: Message[str]):
    send("slow-out", "started")
    time.sleep(8)
    send("slow-out", message.metadata.delivery_count)


@on("counted")
def counted(message: Message[int]):
    send("counted-out", message.metadata.delivery_count)
    raise Snooze(0)


@on("late")
def late(_):
    time.sleep(1.1)
    raise LookupError("after the proxy's timeout")


@on("hanging", timeout=0.2)
async def hanging(message: Message[int]):
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.5)  # the cleanup
        status = await Topic("hanging", int).status_async(message.message_id, "a_group")
        await send_async("hanging-out", f"cleaned up while {status.state}")


@on("pinned", deployment="mine")
def pinned(text: str):
    send("pinned-out", text)


@on("failing")
def failing(how: str):
    if how == "exit":
        sys.exit(3)
    if how == "next":
        next(iter([]))
    try:
        json.loads("{")
    except ValueError as error:
        raise LookupError("Łódź\n" * 999) from error


@on("final")
def final(order: int):
    raise FinalError(f"no order {order}")
