import unittest

from handler_cases import HandlerCases
from support import receive, start
from tercet_queue import send


def setUpModule():
    start("python", "-m", "queue_worker")


class Worker(HandlerCases, unittest.TestCase):
    def test_no_exception_ends_the_worker(self):
        self.timeline("failing", "exit", "SystemExit: 3 (at queue_handlers.py")
        self.timeline("failing", "next", "StopIteration (at queue_handlers.py")

    def test_deployment(self):
        for deployment in None, "other", "mine":
            send("pinned", str(deployment), deployment=deployment)
        self.assertEqual([m["body"] for m in receive("pinned-out", 10)], ["mine"])
