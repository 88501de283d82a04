"""Writes a message to the outbox table, in the application's transaction."""

import json
import uuid

from .client import full_name
from .outbox_check import check_message
from .outbox_drivers import check_connection, query, query_async
from .outbox_table import TRANSACTION_ID, insert_into
from .outgoing import KEYS, Outgoing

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
    if not message.topic:
        raise ValueError("the topic needs a name")
    given = *message.headers.items(), *message.request_headers
    headers = {name: value.decode() for name, value in given}
    # The prefix of generated keys is for a sender that knows which attempt is its
    # first, and a relay never does.
    if not message.own_idempotency_key:
        headers[KEYS["idempotency_key"]] = f"outbox-{uuid.uuid4()}"
    check_message(full_name(message.topic), headers, message.size)
    return {
        "prefix": full_name(""),
        "topic": message.topic,
        "headers": json.dumps(headers),
        "body": message.body,
    }
