"""The worker's entry point."""

import queue_handlers  # noqa: F401 - registers the handlers
from tercet_queue.worker import run

if __name__ == "__main__":
    # After SIGTERM the process ends within 25 s. Kubernetes kills it after 30 s.
    run(concurrency=10, shutdown_timeout=20)
