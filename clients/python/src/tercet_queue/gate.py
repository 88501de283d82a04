"""Lets a worker run a message alone, because it may be what kills its workers.

The other messages would lose a delivery with it. So a closed gate admits no receive,
and the message starts once all receives and all other jobs have ended.

That wait is bounded. Each one in vain doubles the next, which therefore outlasts the
running jobs in the end. A rest follows it, so that the worker receives for most of the
time.
"""

import math
import threading
import time

from .jobs import Jobs

FIRST_WAIT_SECONDS_MAX = 60  # it is otherwise one lease
REST_FACTOR = 3  # times the length of the wait


class Gate:
    def __init__(self, jobs: list[Jobs]) -> None:
        self.jobs = jobs
        self.lock = threading.Lock()
        self.receives = 0
        self.closed = False
        self.wait = 0  # the seconds of the current wait, or of the last if in vain
        self.rest_until = -math.inf

    def enter(self) -> bool:
        """Count a receive, or return False if the gate is closed."""
        with self.lock:
            if not self.closed:
                self.receives += 1
            return not self.closed

    def leave(self) -> None:
        with self.lock:
            self.receives -= 1

    def close(self, first_wait: int) -> bool:
        """Return False if it is closed already, or rests while a job runs."""
        jobs_run = any(len(jobs.running) > len(jobs.stuck()) for jobs in self.jobs)
        with self.lock:
            if self.closed or (jobs_run and time.monotonic() < self.rest_until):
                return False
            self.closed, self.wait = True, max(first_wait, 2 * self.wait)
            return True

    def open(self, in_vain: bool) -> None:
        with self.lock:
            if not in_vain:
                self.wait = 0
            self.rest_until = time.monotonic() + REST_FACTOR * self.wait
            self.closed = False

    def inside(self) -> int:
        """Count the receives, and the jobs that will end without another."""
        receives = self.receives  # first, because a receive adds jobs before it leaves
        return receives + sum(
            jobs.count() - len(jobs.kept) - len(jobs.stuck()) for jobs in self.jobs
        )
