import random
from contextlib import suppress

import pytest

from tercet_queue import frames


def test_random_frames_round_trip_and_damage_raises_only_value_error():
    rng = random.Random(1)
    for _ in range(1000):
        values = ["".join(rng.choices("a: é😀", k=rng.randrange(60))) for _ in "abc"]
        headers = {f"h{n}": values[n] for n in range(rng.randrange(4))}
        body = rng.randbytes(rng.choice([0, 1, 126, 127, 128, 16384]))
        data = frames.encode({n: v.encode() for n, v in headers.items()}, body)
        assert list(frames.decode(data * 2)) == [(headers, body)] * 2
        with pytest.raises(ValueError):
            list(frames.decode(data[: rng.randrange(1, len(data))]))
        at = rng.randrange(20)
        with suppress(ValueError):
            list(frames.decode(data[:at] + rng.randbytes(2) + data[at:]))


def test_latin_1_and_repeated_headers():
    assert list(frames.decode(b"\x0b\x0aa: \xe9\na: b\n")) == [({"a": "é, b"}, b"")]


def test_a_head_ends_within_its_frame():
    with pytest.raises(ValueError):
        list(frames.decode(b"\x01\x02\x01\x00"))
