"""The handlers. A message may arrive more than once, so make them safe to repeat."""

from pydantic import BaseModel

from tercet_queue import Message, Topic


class Order(BaseModel):
    id: int


# Send with orders.send(Order(id=1)).
# Declare each topic and group in tercet.yaml.
orders = Topic("orders", Order)


# Returning acknowledges the message, and raising retries it. `async def` works too.
@orders.handler("process-order", timeout=60)
def process_order(message: Message[Order]) -> None:
    order, count = message.payload.id, message.metadata.delivery_count
    print(f"order {order}, message {message.message_id}, delivery {count}", flush=True)
