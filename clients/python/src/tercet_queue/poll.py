"""Receives a batch of messages with a long poll."""

from collections.abc import Iterator

import httpx2

from .client import NODE_FAILURES, client, group_path
from .handler import Delivery, Handler, parse_time

WAIT_SECONDS = 20


async def poll(http: httpx2.AsyncClient, handler: Handler, most: int) -> list[Delivery]:
    url, path = client().urls[0], group_path(handler.topic, handler.group)
    headers = {
        "Accept": "application/vnd.tercet.batch",
        "Tercet-Wait-Seconds": str(WAIT_SECONDS),
        "Vqs-Max-Messages": str(most),
        "Vqs-Visibility-Timeout-Seconds": str(handler.lease),
    }
    if handler.deployment:
        headers["Vqs-Deployment-Id"] = handler.deployment
    timeout = httpx2.Timeout(5, read=WAIT_SECONDS + 10)
    try:
        response = await http.post(url + path, headers=headers, timeout=timeout)
        return list(_parse_frames(response.raise_for_status().content))
    except NODE_FAILURES as cause:
        raise client().failed(url, cause) from None


def _parse_frames(data: bytes) -> Iterator[Delivery]:
    """Parse frames of a length, the head's length, header lines and a body."""
    end = 0
    while end < len(data):
        start, end = _length_prefixed(data, end)
        head, body = _length_prefixed(data, start)
        lines = data[head:body].decode("latin-1").split("\n")[:-1]
        headers = dict(line.split(": ", 1) for line in lines)
        expires = headers.get("Vqs-Expires-At")
        yield Delivery(
            id=headers["Vqs-Message-Id"],
            receipt=headers["Vqs-Receipt-Handle"],
            count=int(headers["Vqs-Delivery-Count"]),
            created_at=parse_time(headers["Vqs-Timestamp"]),
            expires_at=parse_time(expires) if expires else None,
            content_type=headers["Content-Type"],
            body=data[body:end],
        )


def _length_prefixed(data: bytes, offset: int) -> tuple[int, int]:
    """Read a LEB128 length, and return the range of that many bytes after it."""
    length = 0
    for i, byte in enumerate(data[offset : offset + 5]):
        length |= (byte & 0x7F) << (7 * i)
        start = offset + i + 1
        if byte < 0x80 and start + length <= len(data):
            return start, start + length
    raise ValueError("the response has an incomplete frame")
