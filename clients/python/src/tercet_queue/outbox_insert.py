"""Writes a message to the outbox table, in the application's transaction."""

import json
import re
import uuid

from .client import full_name
from .outbox_drivers import check_connection, query, query_async
from .outbox_table import TRANSACTION_ID, insert_into
from .outgoing import KEYS, Outgoing

BYTES_MAX = 100 << 20
NO_TRANSACTION = "send_in_transaction() needs an open transaction, and stored nothing"


def insert(connection: object, message: Outgoing) -> None:
    check_connection(connection, is_async=False)
    row = row_of(message)
    [(transaction, own)] = query(connection, TRANSACTION_ID)
    if not query(connection, insert_into(own), transaction=transaction, **row):
        raise RuntimeError(NO_TRANSACTION)


async def insert_async(connection: object, message: Outgoing) -> None:
    check_connection(connection, is_async=True)
    row = row_of(message)
    [(transaction, own)] = await query_async(connection, TRANSACTION_ID)
    statement = insert_into(own)
    if not await query_async(connection, statement, transaction=transaction, **row):
        raise RuntimeError(NO_TRANSACTION)


def row_of(message: Outgoing) -> dict[str, object]:
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,256}", message.topic):
        raise ValueError(f"{message.topic!r} is not a topic's name")
    if message.size > BYTES_MAX:
        raise ValueError("the message is larger than 100 MiB")
    given = *message.headers.items(), *message.request_headers
    headers = {name: value.decode() for name, value in given}
    for name, value in headers.items():
        if name == "tercet-first-attempt":
            raise ValueError(f"send_in_transaction() does not support {name}")
        if re.fullmatch(r"(vqs|tercet)-.*-seconds", name) and not value.isdecimal():
            raise ValueError(f"{name} must be a whole number of at least 0: {value}")
    # The prefix of generated keys is for a sender that knows which attempt is its
    # first, and a relay never does.
    if not message.own_idempotency_key:
        headers[KEYS["idempotency_key"]] = f"outbox-{uuid.uuid4()}"
    return {
        "prefix": full_name(""),
        "topic": message.topic,
        "headers": json.dumps(headers),
        "body": message.body,
    }
