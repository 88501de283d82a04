"""The limit on running handlers that all job types of a worker share."""

import threading
from collections import deque

# In the worker's ticks, which a pause of the process does not advance.
BUSY_TICKS = 6
HAND_BACK_TICKS = 18  # a hand-back loses a message's place, so it first gets a chance
SPARE_TICKS = 2  # a slot is also free between two jobs of a backlog


class Slots:
    """A semaphore that serves its waiters in order, so that no job type starves."""

    def __init__(self, count: int) -> None:
        self.lock = threading.Lock()
        self.free = count
        self.waiters: deque[threading.Event] = deque()
        self.busy = False  # all slots have stayed in use, and none was left over since
        self.full_ticks = 0  # since a slot was last free
        self.spare_ticks = 0  # in a row, with a free slot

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

    def withdraw(self, request: threading.Event) -> bool:
        """Return False if the caller has got the slot already."""
        with self.lock:
            if request.is_set():
                return False
            self.waiters.remove(request)
            return True

    def release(self, count: int) -> None:
        with self.lock:
            self.free += count
            if count:
                self.full_ticks = 0
            while self.free and self.waiters:
                self.free -= 1
                self.waiters.popleft().set()

    def tick(self) -> None:
        with self.lock:
            self.full_ticks = 0 if self.free else self.full_ticks + 1
            self.spare_ticks = self.spare_ticks + 1 if self.free else 0
            if self.full_ticks >= BUSY_TICKS:
                self.busy = True
            elif self.spare_ticks >= SPARE_TICKS:
                self.busy = False
