"""The limit on running handlers that all job types of a worker share."""

import threading
from collections import deque


class Slots:
    """A semaphore that serves its waiters in order, so that no job type starves."""

    def __init__(self, count: int) -> None:
        self.lock = threading.Lock()
        self.free = count
        self.waiters: deque[threading.Event] = deque()

    def reserve(self, most: int) -> int:
        """Take up to `most` slots without waiting, and return their number."""
        with self.lock:
            count = min(most, self.free)
            self.free -= count
            return count

    def request(self) -> threading.Event:
        """Return an event that is set once the caller has a slot."""
        granted = threading.Event()
        with self.lock:
            self.waiters.append(granted)
        self.release(0)
        return granted

    def release(self, count: int) -> None:
        with self.lock:
            self.free += count
            while self.free and self.waiters:
                self.free -= 1
                self.waiters.popleft().set()
