"""Warns of a handler whose group the manifest does not declare."""

from .client import TercetError, admin_path, client, log
from .handler import Handler

WARNING = """\
group %(group)s of %(topic)s keeps no dead letters, so a message that keeps failing \
is lost. Add this to the groups in tercet.yaml, and apply it:
  - topic: %(topic)s
    name: %(group)s
    maxDeliveries: 32
    park: true
    parkedRetentionSeconds: 604800"""


def check_dead_letters(handler: Handler) -> None:
    path = admin_path(handler.topic, "groups", handler.group) + "?rates=false"
    try:
        missing = not client().request("GET", path, lambda g: g["settings"]["park"])
    except TercetError as error:
        missing = error.code in ("group_not_found", "topic_not_found")
    if missing:
        log.warning(WARNING, {"topic": handler.topic, "group": handler.group})
