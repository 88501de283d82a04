"""Runs RQ and Celery operations that exceed one log entry."""

import os

from celery import Celery
from redis import Redis
from rq import Queue, SimpleWorker

url = os.environ["VALKEY_URL"]
# On a busy machine, a large script can take longer than the default timeout of 5 s.
connection = Redis.from_url(url, socket_timeout=60)

queue = Queue(connection=connection)
payload = os.urandom(5_000_000)  # RQ compresses its jobs.
job = queue.enqueue("builtins.bytes", payload)
SimpleWorker([queue], connection=connection).work(burst=True, logging_level="WARNING")
assert job.return_value() == payload

# The jobs are stored directly, which is faster than enqueuing them.
fill = "for i = 1, 50000 do redis.call('hset', 'rq:job:' .. i, 'data', i) redis.call('rpush', KEYS[1], i) end"
connection.eval(fill, 1, queue.key)
assert queue.empty() == 50_000
assert not connection.exists(queue.key, "rq:job:1", "rq:job:50000")

app = Celery(broker=url)
text = "x" * 2_500_000
app.send_task("job", [text])
with app.connection() as broker:
    message = broker.SimpleQueue("celery").get(timeout=60)
    assert message.payload[0] == [text]
    message.ack()
