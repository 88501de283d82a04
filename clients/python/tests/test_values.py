import math
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field, Json, SecretStr, computed_field
from pydantic.alias_generators import to_camel

from tercet_queue import Topic, send, subscribe
from tercet_queue.handler import handlers
from tercet_queue.testing import run_handler


class Written(BaseModel):
    user: int | None = Field(None, serialization_alias="userId")


class Read(BaseModel):
    user: int | None = Field(None, validation_alias="userId")


class Aliased(BaseModel):
    user: int | None = Field(None, alias="userId")


class Camel(BaseModel, alias_generator=to_camel, extra="forbid"):
    user_id: Json[int]

    @computed_field
    def double(self) -> int:
        return 2 * self.user_id


class Extended(Written):
    more: int


class Lossy(BaseModel, ser_json_inf_nan="constants"):
    hidden: int = Field(0, exclude=True)
    number: float = 0


@dataclass
class Event:
    at: datetime


@pytest.mark.parametrize(
    "kind, value, body",
    [
        (str, "1", '"1"'),
        (str, "Infinity é", '"Infinity é"'),
        (int | None, None, "null"),
        (Decimal, Decimal("1.10"), '"1.10"'),
        (dict[int, set[int]], {1: {2}}, '{"1":[2]}'),
        (Written, Written(user=1), '{"user":1}'),
        (list[Written], [Written()], '[{"user":null}]'),
        (Read, Read(userId=1), '{"user":1}'),
        (Camel, Camel(userId="1"), '{"userId":"1"}'),
    ],
)
def test_a_value_arrives_as_sent(node, kind, value, body):
    topic, got = Topic("t", kind), []
    topic.send(value)
    assert node.requests[0].content.decode() == body
    assert node.requests[0].headers["content-type"] == "application/json"
    run_handler(topic.handler("g")(lambda payload: got.append(payload)), value)
    assert got == [value]


@pytest.mark.parametrize(
    "kind, value",
    [
        (int, "x"),
        (float | None, math.nan),
        (Any, [math.inf]),
        (Any, {1: 2}),
        (Any, object()),
        (bytes, b"\xff"),
        (str, "\ud800"),
        (SecretStr, SecretStr("password")),
        (Written, Extended(more=1)),
        (Written, Written.model_construct(user="x")),
        (Lossy, Lossy(hidden=1)),
        (Lossy, Lossy(number=math.inf)),
    ],
)
def test_a_value_that_would_change_is_refused(node, kind, value):
    with pytest.raises(ValueError):
        Topic("t", kind).send(value)
    assert not node.requests


def test_the_hour_that_daylight_saving_time_repeats():
    at = datetime(2027, 10, 31, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    assert Topic("t", list[Event]).send([Event(at)])


def test_an_untyped_send_keeps_text_and_the_aliases_that_a_model_reads():
    sent = [send("t", value) for value in ("a", Aliased(userId=1))]
    assert sent == ["a", '{"userId":1}']


@pytest.mark.parametrize(
    "kind, value",
    [
        (Written, Written(user=1)),
        (Read, Read(userId=1)),
        (Aliased, Aliased(userId=1)),
        (dict[str, list[Written]], {"a": [Written(user=1)]}),
        (tuple[Aliased, Written], (Aliased(userId=1), Written(user=2))),
    ],
)
def test_an_untyped_send_keeps_aliased_values(node, kind, value):
    @subscribe(topic="t", consumer_group="g")
    def handle(payload: kind): ...

    send("t", value)
    assert handlers["t", "g"].parse(node.requests[0].content) == value
