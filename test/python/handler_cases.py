from queue_handlers import Order
from support import await_output, receive
from tercet_queue import send


class HandlerCases:
    """What a handler does in a worker and in a route alike."""

    def timeline(self, topic, payload, text):
        return await_output(text, "message", "show", topic, send(topic, payload))

    def test_payloads(self):
        for topic, payload, result in [
            ("typed", Order(7), "Order(id=7)"),
            ("binary", b"", "0"),
            ("binary", b"\xff" * 5_000_000, "5000000"),
            ("wrapped", "Łódź", "Łódź"),
        ]:
            self.timeline(topic, payload, "acknowledged")
            self.assertEqual(receive(topic + "-out")[0]["body"], result)

    def test_invalid_payload(self):
        self.timeline("typed", {"id": "x"}, "should be a valid integer")

    def test_failure_has_cause_and_frame(self):
        self.assertRegex(
            self.timeline("failing", "chained", "LookupError: Łódź Łódź"),
            r"cause: json.decoder.JSONDecodeError.* \(at queue_handlers.py:\d+\)",
        )

    def test_time_limit(self):
        self.timeline("hanging", 1, "TimeoutError: the handler exceeded its time limit")
        self.assertEqual(receive("hanging-out")[0]["body"], "cleaned up while leased")

    def test_retry_after(self):
        self.assertIn("waiting", self.timeline("later", 600, "not yet"))
        self.timeline("later", 30 * 86400, "waiting")  # beyond the retention
