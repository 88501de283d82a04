"""The worker's entry point."""

import queue_handlers  # noqa: F401 - registers the handlers
from tercet_queue.worker import run

if __name__ == "__main__":
    run()
