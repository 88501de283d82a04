"""A message's state in one group."""

from dataclasses import dataclass
from typing import Any, Literal, get_args

State = Literal[
    "delayed",
    "ready",
    "leased",
    "waiting",
    "parked",
    "acknowledged",
    "lost",
    "replaced",
    "unknown",
]


@dataclass(frozen=True)
class Status:
    """A message that is `unknown` may not have run."""

    state: State
    deliveries: int = 0
    last_error: str | None = None


def parse_status(message: Any, group: str) -> Status:
    for entry in message["groups"]:
        if entry["group"] == group:
            known = entry["state"] in get_args(State)
            state: State = entry["state"] if known else "unknown"
            return Status(state, entry["deliveries"], entry.get("lastError"))
    if message["state"] in ("delayed", "replaced"):
        return Status(message["state"])
    return Status("unknown")
