from collections.abc import Iterator
from contextlib import contextmanager

import sentry_sdk
from vercel.queue import RetryAfter

from tercet_queue import Message, set_hooks


@contextmanager
def handle(message: Message[bytes]) -> Iterator[None]:
    with sentry_sdk.isolation_scope() as scope:
        scope.set_tag("topic", message.metadata.topic)
        scope.set_tag("message_id", message.message_id)
        try:
            yield
        except BaseException as error:  # a time limit raises CancelledError
            if not isinstance(error, RetryAfter):
                sentry_sdk.capture_exception(error)
            raise


set_hooks(handle=handle)
