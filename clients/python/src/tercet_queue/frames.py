"""The batch format: frames of a length, the head's length, header lines and a body."""

from collections.abc import Iterator, Mapping

MEDIA_TYPE = "application/vnd.tercet.batch"


def encode(headers: Mapping[str, bytes], body: bytes) -> bytes:
    head = b"".join(b"%s: %s\n" % (n.encode(), v) for n, v in headers.items())
    head = _varint(len(head)) + head
    return _varint(len(head) + len(body)) + head + body


def decode(data: bytes) -> Iterator[tuple[dict[str, str], bytes]]:
    """Yield each frame's headers and body, or raise ValueError."""
    end = 0
    while end < len(data):
        start, end = _length_prefixed(data, end, len(data))
        head, body = _length_prefixed(data, start, end)
        headers: dict[str, str] = {}
        for line in _text(data[head:body]).split("\n")[:-1]:
            name, value = line.split(": ", 1)
            headers[name] = f"{headers[name]}, {value}" if name in headers else value
        yield headers, data[body:end]


def _text(head: bytes) -> str:
    """Decode each line as UTF-8, or else as Latin-1, which is what fetch sends."""
    try:
        return head.decode()
    except UnicodeDecodeError:
        lines = head.split(b"\n")
        return "\n".join(map(_text, lines)) if lines[1:] else head.decode("latin-1")


def _varint(number: int) -> bytes:
    if number < 0x80:
        return bytes([number])
    return bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


def _length_prefixed(data: bytes, offset: int, end: int) -> tuple[int, int]:
    """Read a LEB128 length, and return the range of that many bytes after it."""
    length = 0
    for i, byte in enumerate(data[offset : offset + 5]):
        length |= (byte & 0x7F) << (7 * i)
        start = offset + i + 1
        if byte < 0x80 and start + length <= end:
            return start, start + length
    raise ValueError("the response has an incomplete frame")
