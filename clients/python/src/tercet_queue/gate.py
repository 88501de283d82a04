"""Lets a worker run a message alone, because it may be what kills its workers.

The other messages would lose a delivery with it. So a closed gate admits no receive,
and the message starts once all receives and all other jobs have ended.
"""

import threading

from .jobs import Jobs


class Gate:
    def __init__(self, jobs: list[Jobs]) -> None:
        self.jobs = jobs
        self.lock = threading.Lock()
        self.receives = 0
        self.closed = False

    def enter(self) -> bool:
        """Count a receive, or return False if the gate is closed."""
        with self.lock:
            if not self.closed:
                self.receives += 1
            return not self.closed

    def leave(self) -> None:
        with self.lock:
            self.receives -= 1

    def close(self) -> bool:
        """Return False if it is closed already."""
        with self.lock:
            was_open, self.closed = not self.closed, True
            return was_open

    def open(self) -> None:
        self.closed = False

    def inside(self) -> int:
        """Count the receives, and the jobs that will end without another."""
        receives = self.receives  # first, because a receive adds jobs before it leaves
        return receives + sum(
            jobs.count() - len(jobs.kept) - len(jobs.stuck()) for jobs in self.jobs
        )
