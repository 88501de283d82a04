"""Sends a message if and only if the application's Postgres transaction commits."""

import asyncio
from typing import Unpack

from . import backend, hooks
from .outbox_relay import Flushed
from .outgoing import Outgoing, SendOptions
from .sender import encode


def send_in_transaction(
    connection: object, topic: str, payload: object, **options: Unpack[SendOptions]
) -> None:
    """Like `Topic.send_in_transaction`, with the payloads of `send`."""
    with hooks.around_send(topic) as headers:
        message = Outgoing(topic, *encode(payload), options, headers)
        backend.current.insert(connection, message)


async def send_in_transaction_async(
    connection: object, topic: str, payload: object, **options: Unpack[SendOptions]
) -> None:
    """Like `send_in_transaction`, for an asynchronous connection or session."""
    with hooks.around_send(topic) as headers:
        message = Outgoing(topic, *encode(payload), options, headers)
        await backend.current.insert_async(connection, message)


def flush_outbox(database: object) -> Flushed:
    """Send the rows that were committed before the call, and report refused rows.

    `database` is Django's connection, SQLAlchemy's Engine, or a function that returns
    a new connection of psycopg. After 15 s without progress, raise TimeoutError.
    """
    return backend.current.flush_outbox(database)


async def flush_outbox_async(database: object) -> Flushed:
    """Like `flush_outbox`, without blocking the event loop."""
    return await asyncio.to_thread(flush_outbox, database)
