"""Converts a topic's payloads to JSON and back."""

import dataclasses
from datetime import datetime
from functools import lru_cache
from typing import Any

from pydantic import VERSION, BaseModel, TypeAdapter
from pydantic_core import from_json


class Codec:
    def __init__(self, payload_type: Any) -> None:
        if tuple(map(int, VERSION.split(".")[:2])) < (2, 11):
            raise ImportError(f"Tercet needs Pydantic 2.11 or later, not {VERSION}")
        self.adapter: TypeAdapter[Any] = TypeAdapter(payload_type)
        self.by_alias: bool | None = None  # known once forward references are resolved

    def encode(self, payload: object) -> bytes:
        """Raise ValueError for a payload that is invalid, or would arrive changed."""
        value = self.adapter.validate_python(payload, by_name=True)
        if self.by_alias is None:
            self.by_alias = _reads_its_aliases(self.adapter.core_schema)
        body = self.adapter.dump_json(
            value, by_alias=self.by_alias, round_trip=True, warnings=False
        )
        if b"Infinity" in body:  # a model's settings can allow it, but JSON does not
            from_json(body, allow_inf_nan=False)
        if path := _difference(value, self.decode(body), "payload"):
            raise ValueError(f"{path} would not arrive as it was sent")
        return body

    def decode(self, body: bytes) -> Any:
        return self.adapter.validate_json(body, by_alias=True, by_name=True)


def keeps_aliases(value: object) -> bool:
    """Report whether each model in an untyped payload reads what its aliases write."""
    if value is None or isinstance(value, (str, int, float)):
        return True
    kind: type = type(value)
    if not _class_keeps_aliases(kind):
        return False
    if isinstance(value, set | frozenset):
        return all(map(keeps_aliases, value))
    return all(map(keeps_aliases, _members(value).values()))


@lru_cache(maxsize=1024)
def _class_keeps_aliases(kind: type) -> bool:
    return _reads_its_aliases(getattr(kind, "__pydantic_core_schema__", None))


def _reads_its_aliases(schema: object) -> bool:
    """Report whether each field is read under the alias that it is written under."""
    if isinstance(schema, dict):
        alias = schema.get("serialization_alias")
        if isinstance(alias, str) and alias != schema.get("validation_alias"):
            return False
        schema = list(schema.values())
    return not isinstance(schema, list | tuple) or all(map(_reads_its_aliases, schema))


def _difference(sent: Any, received: Any, path: str) -> str | None:
    """Return the path of the first value that differs."""
    if sent == received:
        return None
    if isinstance(sent, datetime) and isinstance(received, datetime):
        # In the hour that daylight saving time repeats, == is false across time zones.
        return None if sent.timestamp() == received.timestamp() else path
    ours, theirs = _members(sent), _members(received)
    if type(sent) is not type(received) or not ours or ours.keys() != theirs.keys():
        return path
    paths = (_difference(ours[name], theirs[name], f"{path}.{name}") for name in ours)
    return next(filter(None, paths), None)


def _members(value: Any) -> dict[Any, Any]:
    if isinstance(value, BaseModel | dict):
        return dict(value)
    if dataclasses.is_dataclass(value):
        return {f.name: getattr(value, f.name) for f in dataclasses.fields(value)}
    return dict(enumerate(value)) if isinstance(value, list | tuple) else {}
