"""Checks redis-py's lock through the nodes whose URLs are the arguments."""

import sys
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

clients = [Redis.from_url(url) for url in sys.argv[1:]]
ROUNDS = 20

with clients[0].lock("lock", timeout=600) as lock:
    assert not clients[1].lock("lock").acquire(blocking=False)
    lock.extend(600)
    assert clients[1].ttl("lock") > 600
    lock.reacquire()
    assert clients[1].ttl("lock") <= 600
assert not clients[1].exists("lock")


def count(client):
    for _ in range(ROUNDS):
        with client.lock("lock", timeout=600, sleep=0.005):
            client.set("count", int(client.get("count") or 0) + 1)


with ThreadPoolExecutor(len(clients)) as pool:
    list(pool.map(count, clients))
assert int(clients[0].get("count")) == ROUNDS * len(clients)
