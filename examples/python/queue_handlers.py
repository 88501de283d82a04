from datetime import timedelta

from tercet_queue import FinalError, Message
from topics import Email, Order, emails, orders


@orders.handler("process-order", timeout=60)
def process_order(order: Order) -> None:
    # A message can arrive twice. With these keys, each email is stored only once.
    receipt = Email(to=order.email, subject=f"Receipt for order {order.id}")
    emails.send(receipt, idempotency_key=f"receipt-{order.id}")
    review = Email(to=order.email, subject="How was your order?")
    emails.send(review, idempotency_key=f"review-{order.id}", delay=timedelta(days=3))


@emails.handler("send-email", timeout=30, concurrency=4)
async def send_email(message: Message[Email]) -> None:
    email = message.payload
    if "@" not in email.to:
        raise FinalError(f"cannot deliver to {email.to}")
    date = message.due_at or message.metadata.created_at
    print(f"{date:%Y-%m-%d} to {email.to}: {email.subject}", flush=True)
