"""Wraps sends and handlers in the application's context managers."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from .message import Message

Context = AbstractContextManager[object]
SendHook = Callable[[str, dict[str, str]], Context]
HandleHook = Callable[[Message[bytes]], Context]

_send: SendHook | None = None
_handle: HandleHook | None = None


def set_hooks(
    *, send: SendHook | None = None, handle: HandleHook | None = None
) -> None:
    """Replace both hooks. Each returns a context manager, which sees any exception.

    `send(topic, headers)` surrounds a send or a whole batch, and may add headers.
    `handle(message)` surrounds a message's validation and its handler.
    """
    global _send, _handle
    _send, _handle = send, handle


@contextmanager
def around_send(topic: str) -> Iterator[dict[str, str]]:
    """Run the send hook, and yield the headers that it adds."""
    headers: dict[str, str] = {}
    with _observing(_send(topic, headers)) if _send else nullcontext():
        yield headers


def around_handler(message: Callable[[], Message[bytes]]) -> Context:
    return _observing(_handle(message())) if _handle else nullcontext()


@contextmanager
def _observing(hook: Context) -> Iterator[None]:
    """Keep a hook that catches an exception from turning a failure into a success."""
    with hook:
        try:
            yield
            return
        except BaseException as error:
            suppressed = error
            raise
    raise suppressed
