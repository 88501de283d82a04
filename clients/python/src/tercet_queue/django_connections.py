"""Closes Django's connections that the database has dropped, so that it reconnects.

Django would notice only by the failure of the next job. Without Django in the process,
this does nothing.
"""

import asyncio
import sys
from typing import Any


def close_broken() -> None:
    if connections := _connections():
        for connection in connections.all():
            if connection.connection is not None and not connection.is_usable():
                connection.close()


async def close_broken_async() -> None:
    """Check the one thread in which Django runs the queries of all coroutines."""
    if _connections():
        check = sys.modules["asgiref.sync"].sync_to_async(close_broken)()
        # If that thread is busy, the check still precedes the handler's queries.
        await asyncio.wait([asyncio.create_task(check)], timeout=0.01)


def _connections() -> Any:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections and sys.modules["django.conf"].settings.configured:
        return connections
    return None
