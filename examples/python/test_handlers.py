from queue_handlers import process_order
from tercet_queue.testing import capture, run_handler
from topics import Order


def test_an_order_gets_a_receipt_and_a_later_review():
    with capture() as sent:
        run_handler(process_order, Order(id=7, email="ada@example.com"))
    receipt, review = sent
    assert receipt.payload.subject == "Receipt for order 7"
    assert review.options["delay"].days == 3
