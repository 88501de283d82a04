"""Decides how many messages a handler receives before it has slots for them."""

from .client import BATCH_MAX

BUFFERED_SECONDS_MAX = 0.2  # from the request; a cancel waits for that
QUICK_SECONDS = 0.025
WINDOW_SECONDS = 0.01  # the buffer holds about what the slots finish in this time


class Pace:
    """Follows the duration of a handler's jobs: up at once, and down gradually."""

    def __init__(self, concurrency: int) -> None:
        self.concurrency, self.seconds = concurrency, QUICK_SECONDS

    def add(self, seconds: float) -> None:
        self.seconds = max(seconds, 0.9 * self.seconds + 0.1 * seconds)

    def batch_size(self) -> int:
        """Return how many messages to receive ahead, or 0 unless the jobs are quick."""
        if self.seconds >= QUICK_SECONDS:
            return 0
        rounds = 1 + WINDOW_SECONDS / max(self.seconds, 1e-6)
        return min(int(self.concurrency * rounds), BATCH_MAX)
