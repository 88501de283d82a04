"""Renews, acknowledges and releases the leases of one handler."""

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import batched
from typing import Any
from urllib.parse import quote

from .client import BATCH_MAX, TercetError, client, group_path, log
from .failure import FinalError, Snooze, describe
from .handler import Handler
from .message import CANCELLED, INTERRUPTED, LEASE_LOST, Delivery

REJECT = "Tercet-Reject"
RENEWAL_SECONDS_MAX = 5  # a renewal is how a worker learns of a cancellation


class Leases:
    def __init__(self, handler: Handler) -> None:
        self.path = group_path(handler.topic, handler.group)
        self.seconds = handler.lease
        self.held: dict[Delivery, float] = {}  # to renew, with the time of receipt

    @contextmanager
    def renewing(self, interrupt: bool) -> Iterator[None]:
        """Renew the held leases in a thread, which no busy event loop can delay.

        With `interrupt`, the loss of a lease cancels its handler's task.
        """
        done = threading.Event()
        threading.Thread(
            target=self._renew, args=(done, interrupt), daemon=True
        ).start()
        try:
            yield
        finally:
            done.set()

    def acknowledge(self, batch: list[Delivery]) -> None:
        try:
            for delivery, code in self._post("/acknowledge", batch).items():
                if code == "concurrency_coalesced_pending":  # it has to run again
                    self.release(delivery, 0, "more messages with its key have arrived")
                elif code != "message_not_found":  # an earlier attempt succeeded
                    log.warning("message %s may run again: %s", delivery.id, code)
        except TercetError as error:
            log.warning("cannot acknowledge %d messages: %s", len(batch), error)

    def fail(self, delivery: Delivery, delay: int, error: BaseException) -> None:
        header = REJECT if isinstance(error, FinalError) else None
        self.release(delivery, delay, describe(error), header)

    def interrupt(self, delivery: Delivery) -> None:
        """Release a message whose handler the worker's stop has ended."""
        self.release(delivery, 0, INTERRUPTED, "Tercet-Interrupted")

    def confirm(self, delivery: Delivery) -> bool:
        """Renew a suspect's lease, which counts against it from then on."""
        try:
            return not self._set_timeout([delivery], self.seconds, retry_for=5)
        except TercetError as error:
            log.warning("cannot start message %s: %s", delivery.id, error)
            return False

    def snooze(self, delivery: Delivery, wanted: Snooze) -> None:
        """Where a snooze is refused, as by the gateway, fail with the same delay."""
        delay, headers = wanted.seconds, {"Tercet-Snooze": "key" if wanted.key else "1"}
        given = {"reason": wanted.reason} if wanted.reason else {}
        try:
            self._set_timeout([delivery], delay, release=True, headers=headers, **given)
        except TercetError as error:
            log.warning("cannot snooze message %s: %s", delivery.id, error)
            if error.code == "unsupported":
                reason = f"snoozed for {delay} s, which counts as a failure: {error}"
                self.release(delivery, delay, reason)

    def release(
        self, delivery: Delivery, delay: int, reason: str, header: str | None = None
    ) -> None:
        headers = {header: "1"} if header else None
        try:
            self._set_timeout(
                [delivery], delay, release=True, reason=reason, headers=headers
            )
        except TercetError as error:
            log.warning("cannot release message %s: %s", delivery.id, error)

    def hand_back(self, delivery: Delivery) -> None:
        """Release a message whose handler never started, at the worker's stop."""
        done = self.hand_off(delivery)
        if not done:
            self.release(delivery, 0, "")

    def put_back(self, batch: list[Delivery]) -> None:
        """Return messages that were received ahead. They keep their place."""
        try:
            self._set_timeout(batch, 0, release=True, headers={"Tercet-Unstarted": "1"})
        except TercetError as error:
            log.warning("cannot return %d messages: %s", len(batch), error)

    def hand_off(self, delivery: Delivery, delay: int = 0) -> bool:
        """Release a message without using a delivery. The gateway cannot do that.

        Unlike a snooze, a handoff with a delay leaves a suspect marked.
        """
        snooze = {"Tercet-Snooze": "1"} if delay else {}
        try:
            client().request(
                "PATCH",
                f"{self.path}/lease/{quote(delivery.receipt, safe='')}",
                lambda response: response["success"],
                json={"visibilityTimeoutSeconds": delay, "release": True},
                headers={"Vqs-Experimental-Handoff": "1"} | snooze,
                timeout=3,
            )
        except TercetError as error:
            if error.code == "unsupported":
                return False
            log.warning("cannot release message %s: %s", delivery.id, error)
        return True

    def _renew(self, done: threading.Event, interrupt: bool) -> None:
        period = min(self.seconds / 3, RENEWAL_SECONDS_MAX)
        began = renewed = time.monotonic()
        while not done.wait(began + period - time.monotonic()):
            began, held = time.monotonic(), self.held.copy()
            try:
                ended = self._set_timeout(list(held), self.seconds, retry_for=period)
                renewed = began
            except TercetError as error:
                cutoff = time.monotonic() - self.seconds
                ended = {d: str(error) for d in held if max(held[d], renewed) < cutoff}
            for delivery, cause in ended.items():
                if self.held.pop(delivery, None) is None:
                    continue
                if cause == "cancelled":
                    delivery.cancel(CANCELLED)
                else:
                    log.warning("message %s lost its lease: %s", delivery.id, cause)
                    delivery.cancel(LEASE_LOST, interrupt)

    def _set_timeout(
        self, batch: list[Delivery], seconds: int, **rest: Any
    ) -> dict[Delivery, str]:
        """Set a lease or a retry delay, shortened if the message expires first."""
        failed = self._post("/extend", batch, visibilityTimeoutSeconds=seconds, **rest)
        for delivery in [d for d in failed if failed[d] == "extend_past_expiry"]:
            del failed[delivery]
            expiry = delivery.expires_at.timestamp() if delivery.expires_at else 0
            left = math.floor(expiry - time.time()) - 1
            if left > 0:
                self._post("/extend", [delivery], visibilityTimeoutSeconds=left, **rest)
        return failed

    def _post(
        self,
        action: str,
        batch: list[Delivery],
        retry_for: float = 30,
        headers: dict[str, str] | None = None,
        **body: Any,
    ) -> dict[Delivery, str]:
        """Change leases, and return the error code of each that failed."""
        codes: dict[str, str] = {}
        for receipts in batched([d.receipt for d in batch], BATCH_MAX, strict=False):
            codes |= client().request(
                "POST",
                self.path + action,
                lambda r: {f["receiptHandle"]: f["code"] for f in r["failed"]},
                json={"receiptHandles": receipts, **body},
                headers=headers,
                warns=True,
                retry_for=retry_for,
                timeout=min(self.seconds / 3, 10),  # leaves time for another node
            )
        return {d: codes[d.receipt] for d in batch if d.receipt in codes}
