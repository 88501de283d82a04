"""Receives batches of messages with long polls."""

import os
import re
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import partial
from queue import SimpleQueue
from typing import Any

import httpx2

from . import frames
from .client import NODE_FAILURES, client, group_path
from .flight import Events, Flight, Outcome, response_of
from .handler import Handler, handlers
from .message import Delivery
from .nodes import Node
from .suspects import SUSPECT_FROM

RECEIVE_AHEAD = "Tercet-Receive-Ahead"
RESPONSE_SECONDS = 0.25  # a younger poll is likely to be leasing messages
CLOSE_SECONDS = 2  # for the polls that were left, whose nodes may never respond


class Poller:
    """Has a connection of its own, so that polls cannot use up those of sends."""

    def __init__(
        self, handler: Handler, on_late: Callable[[list[Delivery]], None]
    ) -> None:
        self.path = group_path(handler.topic, handler.group)
        host = re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())[:80]
        self.headers = {
            "Tercet-Worker": f"{host}/{os.getpid()}",
            "Tercet-Confirms-Suspects": "1",
            "Accept": frames.MEDIA_TYPE,
            "Vqs-Visibility-Timeout-Seconds": str(handler.lease),
        }
        if handler.deployment:
            self.headers["Vqs-Deployment-Id"] = handler.deployment
        if handler.start:
            fallback = "latest" if handler.start == "end" else "earliest"
            self.headers["Vqs-Cursor-Fallback"] = fallback
        if beside := _groups_beside(handler):
            self.headers["Tercet-Worker-Groups"] = ",".join(beside)
        self.on_late = on_late  # gets what a poll that was left still brings
        self.more_ahead = False  # the last response has invited it to receive ahead
        self.connection = _Connection()
        self.readers: list[threading.Thread] = []  # of those polls

    def poll(
        self, node: Node, most: int, wait: int, ahead: bool = False
    ) -> list[Delivery] | None:
        """Return None if the poll is interrupted, or its node is left."""
        if self.connection.ended:
            self.connection.http.close()
            self.connection = _Connection()
        cluster, connection = client(), self.connection
        headers = {"Tercet-Wait-Seconds": str(wait), "Vqs-Max-Messages": str(most)}
        if ahead:
            headers[RECEIVE_AHEAD] = "1"
        self.more_ahead = False

        def read(response: httpx2.Response) -> list[Delivery]:
            batch = _deliveries(response)
            self.more_ahead = RECEIVE_AHEAD in response.headers
            return batch

        def send(url: str) -> httpx2.Response:
            return connection.post(url + self.path, self.headers | headers, wait)

        events: Events = SimpleQueue()
        Flight(cluster.nodes, node, events).start(send)
        _, outcome = events.get()
        if outcome is not None and connection.ended:
            return _what_arrived(outcome) or None
        if outcome is not None:
            return cluster.result(node, partial(response_of, outcome), read)
        connection.end()
        self.connection = _Connection()
        reader = threading.Thread(
            target=self._read_on, args=(connection, events), daemon=True
        )
        reader.start()
        self.readers = [r for r in self.readers if r.is_alive()] + [reader]
        return None

    def interrupt(self) -> None:
        """End a poll that waits for messages."""
        since = self.connection.waiting_since
        if since and time.monotonic() - since >= RESPONSE_SECONDS:
            self.connection.end()

    def close(self) -> None:
        self.connection.http.close()
        deadline = time.monotonic() + CLOSE_SECONDS
        for reader in self.readers:
            reader.join(deadline - time.monotonic())

    def _read_on(self, connection: _Connection, events: Events) -> None:
        _, outcome = events.get()
        connection.http.close()
        self.on_late(_what_arrived(outcome))


class _Connection:
    def __init__(self) -> None:
        limits = httpx2.Limits(max_connections=1)
        self.http = client().connect(limits=limits)
        self.socket: socket.socket | None = None
        self.waiting_since: float | None = None
        self.ended = False

    def post(self, url: str, headers: dict[str, str], wait: int) -> httpx2.Response:
        return self.http.post(
            url,
            headers=headers,
            timeout=httpx2.Timeout(5, read=wait + 10),
            extensions={"trace": self._trace},
        )

    def end(self) -> None:
        """Half-close the socket, also one that is still connecting.

        The node then ends the poll and takes back what it has leased for it. A response
        that it has already written still arrives.
        """
        self.ended = True
        if self.socket:
            with suppress(OSError):  # SSLSocket's own method would stop decrypting
                socket.socket.shutdown(self.socket, socket.SHUT_WR)

    def _trace(self, event: str, info: dict[str, Any]) -> None:
        if event.endswith(("connect_tcp.complete", "start_tls.complete")):
            self.socket = info["return_value"].get_extra_info("socket")
            if self.ended:
                self.end()
        waiting = event.endswith("receive_response_headers.started")
        self.waiting_since = time.monotonic() if waiting else None


def _groups_beside(own: Handler) -> list[str]:
    """Return the groups that the cluster creates together with a handler's.

    Otherwise one could acknowledge a message, and the next be refused for repeating it.
    """
    return [
        h.group
        for h in handlers.values()
        if h is not own
        and (h.topic, h.deployment, h.start) == (own.topic, own.deployment, None)
        and re.fullmatch(r"[A-Za-z0-9_-]+", h.group)
    ]


def _what_arrived(outcome: Outcome | None) -> list[Delivery]:
    """Read a poll that this client has ended, so that its failure means nothing."""
    if isinstance(outcome, httpx2.Response):
        with suppress(*NODE_FAILURES):
            return _deliveries(outcome.raise_for_status())
    return []


def _deliveries(response: httpx2.Response) -> list[Delivery]:
    return [_delivery(*frame) for frame in frames.decode(response.content)]


def _delivery(headers: dict[str, str], body: bytes) -> Delivery:
    expires = headers.get("Vqs-Expires-At")
    # A delivery that a worker has handed back was no attempt.
    handoffs = int(headers.get("Vqs-Experimental-Handoff-Count", 0))
    suspect = "Tercet-Run-Alone" in headers
    uncounted = SUSPECT_FROM if suspect else 0  # feature level 10 has no count
    return Delivery(
        id=headers["Vqs-Message-Id"],
        receipt=headers["Vqs-Receipt-Handle"],
        count=max(int(headers["Vqs-Delivery-Count"]) - handoffs, 1),
        created_at=datetime.fromisoformat(headers["Vqs-Timestamp"]),
        expires_at=datetime.fromisoformat(expires) if expires else None,
        content_type=headers["Content-Type"],
        body=body,
        headers={n: value for n, value in headers.items() if not n[0].isupper()},
        handoffs=handoffs,
        expired_leases=int(headers.get("Tercet-Expired-Leases", uncounted)),
        suspect=suspect,
        attempt=int(headers.get("Tercet-Attempt", 0)),
    )
