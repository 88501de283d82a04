"""Runs statements through psycopg, SQLAlchemy or Django, and imports none of them."""

import inspect
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from typing import Any

Rows = list[tuple[Any, ...]]


def check_connection(connection: object, *, is_async: bool) -> None:
    commit = getattr(connection, "commit", None)
    if not commit or not any(hasattr(connection, a) for a in ("cursor", "scalars")):
        raise TypeError(
            "send_in_transaction() needs a connection of psycopg, SQLAlchemy or Django,"
            f" or a Session, and not {type(connection).__name__}"
        )
    if inspect.iscoroutinefunction(commit) != is_async:
        name = "send_in_transaction" if is_async else "send_in_transaction_async"
        raise TypeError(f"with {type(connection).__name__}, call {name}()")


def query(connection: Any, sql: str, **values: object) -> Rows:
    if not hasattr(connection, "cursor"):
        return _tuples(connection.execute(_sqlalchemy_text(sql), values))
    with connection.cursor() as cursor:
        cursor.execute(sql, values or None, **_unprepared(connection))
        return _tuples(cursor.fetchall()) if cursor.description else []


async def query_async(connection: Any, sql: str, **values: object) -> Rows:
    if not hasattr(connection, "cursor"):
        return _tuples(await connection.execute(_sqlalchemy_text(sql), values))
    async with connection.cursor() as cursor:
        await cursor.execute(sql, values or None, **_unprepared(connection))
        return _tuples(await cursor.fetchall())


def connector(database: Any) -> Callable[[], AbstractContextManager[Any]]:
    """Return the function that opens a relay's connection, in autocommit mode.

    The connection is never the application's, which could see uncommitted rows.
    """
    if hasattr(database, "ensure_connection"):
        return partial(_from_django, database)
    if hasattr(database, "raw_connection") and not database.dialect.is_async:
        return partial(_from_engine, database)
    if callable(database) and not inspect.iscoroutinefunction(database):
        return partial(_from_function, database)
    raise TypeError(
        "the outbox needs Django's connection, a synchronous Engine of SQLAlchemy,"
        " or a function such as `lambda: psycopg.connect(url)`"
    )


@contextmanager
def _from_django(connection: Any) -> Iterator[Any]:
    with closing(connection.copy()) as own:
        own.set_autocommit(True)
        yield own.connection


@contextmanager
def _from_engine(engine: Any) -> Iterator[Any]:
    pooled = engine.raw_connection()
    try:
        pooled.driver_connection.autocommit = True
        yield pooled.driver_connection
    finally:
        pooled.invalidate()  # so that the application never gets it in autocommit mode


@contextmanager
def _from_function(connect: Callable[[], Any]) -> Iterator[Any]:
    connection = connect()
    if not hasattr(connection, "info") or not hasattr(connection, "cursor"):
        raise TypeError("the outbox's function must return a new connection of psycopg")
    connection.autocommit = True  # which psycopg refuses inside a transaction
    with closing(connection):
        yield connection


def _sqlalchemy_text(sql: str) -> object:
    return sys.modules["sqlalchemy"].text(re.sub(r"%\((\w+)\)s", r":\1", sql))


def _unprepared(connection: object) -> dict[str, bool]:
    """Keep psycopg from preparing a statement, which PgBouncer may not support."""
    return {"prepare": False} if hasattr(connection, "prepare_threshold") else {}


def _tuples(rows: Iterable[Any]) -> Rows:
    return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]
