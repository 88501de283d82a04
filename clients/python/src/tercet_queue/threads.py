"""Runs requests in threads that are reused, and that keep no process alive.

A ThreadPoolExecutor would make the exit wait for a request at a silent node.
"""

import sys
import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

IDLE_SECONDS = 5

Task = Callable[[], object]


class Threads:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.idle: list[SimpleQueue[Task]] = []  # the inboxes of idle threads

    def start(self, task: Task) -> bool:
        """Return False if no thread can run the task, as during the process's exit."""
        if sys.is_finalizing():
            return False
        with self.lock:
            if self.idle:
                self.idle.pop().put(task)
                return True
        inbox: SimpleQueue[Task] = SimpleQueue()
        inbox.put(task)
        try:
            threading.Thread(
                target=self._serve, args=(inbox,), name="tercet-request", daemon=True
            ).start()
        except RuntimeError:
            return False
        return True

    def _serve(self, inbox: SimpleQueue[Task]) -> None:
        while True:
            try:
                inbox.get(timeout=IDLE_SECONDS)()
            except Empty:
                with self.lock:
                    if inbox in self.idle:
                        self.idle.remove(inbox)
                        return
            else:
                with self.lock:
                    self.idle.append(inbox)
