"""Receives batches of messages with long polls."""

import os
import re
import socket
import time
from contextlib import suppress
from typing import Any

import httpx2

from . import frames
from .client import NODE_FAILURES, client, group_path
from .handler import Handler
from .message import Delivery, parse_time

RESPONSE_SECONDS = 0.25  # a younger poll is likely to be leasing messages


class Poller:
    """Has a connection of its own, so that polls cannot use up those of sends."""

    def __init__(self, handler: Handler) -> None:
        self.path = group_path(handler.topic, handler.group)
        host = re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())[:80]
        self.headers = {
            "Tercet-Worker": f"{host}/{os.getpid()}",
            "Accept": frames.MEDIA_TYPE,
            "Vqs-Visibility-Timeout-Seconds": str(handler.lease),
        }
        if handler.deployment:
            self.headers["Vqs-Deployment-Id"] = handler.deployment
        limits = httpx2.Limits(max_connections=1)
        self.http = httpx2.Client(limits=limits, **client().options)
        self.socket: socket.socket | None = None
        self.waiting_since: float | None = None

    def poll(self, url: str, most: int, wait: int) -> list[Delivery]:
        headers = {"Tercet-Wait-Seconds": str(wait), "Vqs-Max-Messages": str(most)}
        try:
            response = self.http.post(
                url + self.path,
                headers=self.headers | headers,
                timeout=httpx2.Timeout(5, read=wait + 10),
                extensions={"trace": self._trace},
            )
            content = response.raise_for_status().content
            return [_delivery(*frame) for frame in frames.decode(content)]
        except NODE_FAILURES as cause:
            raise client().failed(url, cause) from cause

    def interrupt(self) -> None:
        """Half-close the socket of a poll that waits for messages.

        The node then ends the poll and takes back what it has leased for it. A response
        that it has already written still arrives.
        """
        since = self.waiting_since
        if self.socket and since and time.monotonic() - since >= RESPONSE_SECONDS:
            with suppress(OSError):  # SSLSocket's own method would stop decrypting
                socket.socket.shutdown(self.socket, socket.SHUT_WR)

    def _trace(self, event: str, info: dict[str, Any]) -> None:
        if event.endswith(("connect_tcp.complete", "start_tls.complete")):
            self.socket = info["return_value"].get_extra_info("socket")
        waiting = event.endswith("receive_response_headers.started")
        self.waiting_since = time.monotonic() if waiting else None


def _delivery(headers: dict[str, str], body: bytes) -> Delivery:
    expires = headers.get("Vqs-Expires-At")
    return Delivery(
        id=headers["Vqs-Message-Id"],
        receipt=headers["Vqs-Receipt-Handle"],
        count=int(headers["Vqs-Delivery-Count"]),
        handoffs=int(headers.get("Vqs-Experimental-Handoff-Count", 0)),
        created_at=parse_time(headers["Vqs-Timestamp"]),
        expires_at=parse_time(expires) if expires else None,
        content_type=headers["Content-Type"],
        body=body,
        headers={n: value for n, value in headers.items() if not n[0].isupper()},
    )
