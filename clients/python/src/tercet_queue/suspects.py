"""Lets a worker hold one suspect at a time, beside its other jobs.

A suspect is a message whose leases keep expiring. It may be what kills its workers.
If one more expired lease would make it a dead letter, it runs alone.
"""

import random
import threading

from .message import Delivery

SUSPECT_FROM = 2  # expired leases, from which every message is a suspect
CULPRIT_FROM = 5  # and from which it becomes a dead letter
CULPRIT_REASON = (
    f"its worker ended each time: {CULPRIT_FROM} leases in a row expired"
    " without a result"
)
POSTPONE_SECONDS_MAX = 10
OTHERS_WAIT_SECONDS_MAX = 10  # of a message that runs alone, for the running jobs


def postponement(delivery: Delivery) -> int:
    """Return a second, doubled for each handoff.

    It is shortened at random by up to half, so that suspects return one by one.
    """
    seconds = min(1 << min(delivery.handoffs, 10), POSTPONE_SECONDS_MAX)
    return seconds - random.randint(0, seconds // 2)


def _excludes(delivery: Delivery, other: Delivery) -> bool:
    # A suspect with one expired lease is on its last delivery, and the job that ended
    # its worker may be no suspect yet.
    least = min(delivery.expired_leases, SUSPECT_FROM)
    return delivery.suspect and other.expired_leases >= least


class Suspects:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.held: set[Delivery] = set()  # the admitted ones with expired leases
        self.alone: Delivery | None = None  # the one of them that runs alone
        self.others: set[Delivery] = set()  # started, and no suspects

    def admit(self, delivery: Delivery) -> bool:
        """Return whether a message may run. If so, `leave` must follow its lease."""
        with self.lock:
            if any(_excludes(delivery, d) or _excludes(d, delivery) for d in self.held):
                return False
            self.held.add(delivery)
            if delivery.expired_leases == CULPRIT_FROM - 1:
                self.alone = delivery
            return True

    def start_others(self, batch: list[Delivery]) -> bool:
        """Return whether these, which are no suspects, may start now."""
        with self.lock:
            if self.alone is None:
                self.others.update(batch)
            return self.alone is None

    def leave(self, batch: list[Delivery]) -> None:
        with self.lock:
            self.held.difference_update(batch)
            self.others.difference_update(batch)
            if self.alone not in self.held:
                self.alone = None
