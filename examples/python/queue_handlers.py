"""The handlers. A message may arrive more than once, so make them safe to repeat."""

from typing import Any

from vercel.queue import Message

from tercet_queue import subscribe


# Returning acknowledges the message, and raising retries it. `async def` works too.
# Declare each topic and group in tercet.yaml.
@subscribe(topic="orders", consumer_group="process-order")
def process_order(message: Message[dict[str, Any]]) -> None:
    order, count = message.payload["id"], message.metadata.delivery_count
    print(f"order {order}, message {message.message_id}, delivery {count}", flush=True)
