"""The worker's entry point."""

import os

import django
from django.db import close_old_connections

from tercet_queue.worker import run

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "$SETTINGS")
    django.setup()
    import queue_handlers  # noqa: F401 - the handlers may import models

    run(cleanup=close_old_connections)
