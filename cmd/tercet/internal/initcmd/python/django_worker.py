"""The worker's entry point."""

import os

import django
from django.db import close_old_connections

from tercet_queue.worker import run

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "$SETTINGS")
    django.setup()
    import queue_handlers  # noqa: F401 - the handlers may import models

    # After SIGTERM the process ends within 25 s. Kubernetes kills it after 30 s.
    run(concurrency=10, shutdown_timeout=20, cleanup=close_old_connections)
