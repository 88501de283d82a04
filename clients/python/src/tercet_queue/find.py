"""Finds a message by its ID alone."""

import asyncio

from . import backend
from .status import Found


def find_message(message_id: str) -> Found | None:
    """Look for a message in the topics that the token may receive from.

    A preview finds only its own messages.
    """
    return backend.current.find(message_id)


async def find_message_async(message_id: str) -> Found | None:
    return await asyncio.to_thread(find_message, message_id)
