"""Misuses that mypy must report: --strict fails on an ignore that is not needed."""

from tercet_queue import BatchItem, Message, Topic

numbers = Topic("numbers", int)
numbers.send_batch([1, BatchItem(2, delay=1.5)])
numbers.send("1")  # type: ignore[arg-type]
numbers.send(1, countdown=1)  # type: ignore[call-arg]


@numbers.handler("a")
async def right(message: Message[int]) -> None: ...


@numbers.handler("b")  # type: ignore[arg-type]
def wrong(text: str) -> None: ...
