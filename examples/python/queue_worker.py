import os

import queue_handlers  # noqa: F401 - registers the handlers
from tercet_queue.worker import run

if __name__ == "__main__":
    port = int(os.environ.get("PORT", "8080"))
    run(concurrency=10, shutdown_timeout=20, health_port=port)
