"""Tests a worker's slots, time limits, health check and shutdown."""

import asyncio
import json
import os
import socket
import subprocess
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

from support import http, receive, start, until
from tercet_queue import Topic
from tercet_queue.client import client
from tercet_queue.consumer import Consumer
from tercet_queue.handler import handlers
from tercet_queue.jobs import Jobs
from tercet_queue.poll import Poller
from tercet_queue.slots import Slots
from tercet_queue.suspects import Suspects

HEALTH_PORT = int(os.environ["FREE_PORT"])


def health():
    return http.get(f"http://127.0.0.1:{HEALTH_PORT}/any")


def await_state(topic, id, state):
    until(lambda: topic.status(id, "g").state == state)
    return topic.status(id, "g")


class WorkerCase(unittest.TestCase):
    def setUp(self):
        self.listener, self.topics = socket.create_server(("127.0.0.1", 0)), {}
        self.listener.settimeout(60)
        self.addCleanup(self.listener.close)

    def topic(self, kind="thread", deliveries=1, **options):
        name = uuid.uuid4().hex
        self.topics[name] = kind, options
        if deliveries:
            settings = {"settings": {"maxDeliveries": deliveries, "park": True}}
            http.put(f"/v1/topics/{name}/groups/g", json=settings).raise_for_status()
        return Topic(name, int)

    def start(self, env=None, **options):
        argument = json.dumps([self.listener.getsockname()[1], options, self.topics])
        worker = start(
            "python",
            "remote_worker.py",
            argument,
            env=env,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(lambda: print(worker.communicate()[1]))
        self.addCleanup(worker.kill)
        return worker

    def call(self):
        connection, _ = self.listener.accept()
        connection.settimeout(60)
        self.addCleanup(connection.close)
        with connection.makefile() as lines:
            return SimpleNamespace(socket=connection, **json.loads(lines.readline()))


class Stopping(WorkerCase):
    """These also run against the gateway, and over TLS."""

    def test_a_message_that_waits_for_a_slot_is_given_back(self):
        topics = [self.topic(deliveries=0, lease=600) for _ in range(3)]
        sent = {topic.send(1): topic for topic in topics[:2]}
        worker = self.start(concurrency=1, health_port=HEALTH_PORT)
        call = self.call()
        busy, (other,) = sent.pop(call.id), sent.values()
        until(lambda: health().json()["connected"])  # so each type has polled
        worker.terminate()
        until(lambda: self.deliverable(other) == 1)
        until(lambda: health().status_code == 503)
        call.socket.close()
        self.assertEqual(worker.wait(60), 0)
        self.assertEqual([self.deliverable(t) for t in (busy, other)], [0, 1])

    def test_a_busy_worker_runs_each_type_once_a_slot_is_free(self):
        topics = [self.topic(deliveries=0, lease=600) for _ in range(3)]
        ids = [topic.send(1) for topic in topics[:2]]
        self.start(concurrency=1, health_port=HEALTH_PORT)
        calls = [self.call()]
        until(lambda: health().json()["connected"])  # takes the idle type's first poll
        ids.append(topics[2].send(1))
        for _ in range(2):
            calls[-1].socket.close()
            calls.append(self.call())
        self.assertCountEqual([call.id for call in calls], ids)

    def deliverable(self, topic):
        peek = {"Vqs-Visibility-Timeout-Seconds": "0", "Vqs-Max-Messages": "10"}
        peek["Accept"] = "application/x-ndjson"
        response = http.post(f"/api/v3/topic/{topic.name}/consumer/g", headers=peek)
        return len(response.raise_for_status().text.splitlines())


class Lifecycle(WorkerCase):
    def test_idle_types_hold_no_slot_and_a_backlog_starves_none(self):
        busy, rare, *_ = [self.topic() for _ in range(10)]
        busy.send_batch(range(100))
        self.start(concurrency=3, health_port=HEALTH_PORT)
        calls = [self.call() for _ in range(3)]
        ids = rare.send_batch(range(5), key="Łódź", headers={"Tenant": "é😀"})
        want = {"status": "ok", "running": 3, "stuck": 0, "connected": True}
        until(lambda: health().json() == want)
        # One slot is passed on, and the types take turns: ten jobs, and some slack.
        while not {call.id for call in calls} >= set(ids):
            self.assertLess(len(calls), 3 + 20)
            time.sleep(0.1)  # the job's work
            calls[-1].socket.close()
            calls.append(self.call())
        self.assertEqual((calls[-1].key, calls[-1].headers["tenant"]), ("Łódź", "é😀"))

    def test_receiving_ahead_can_be_switched_off(self):
        topic = self.topic(deliveries=0)
        ids = topic.send_batch(range(100))
        self.start(concurrency=1, receive_ahead=False)
        for n in range(len(ids) - 1):
            call = self.call()
            if n % 20 == 19:
                self.assertEqual(topic.status(ids[n + 1], "g").state, "ready")
            call.socket.close()

    def test_a_busy_worker_keeps_no_job_from_an_idle_one(self):
        topics = [self.topic(lease=600) for _ in range(3)]
        ids = [topic.send(1) for topic in topics[:2]]
        self.start(concurrency=1, health_port=HEALTH_PORT)
        calls = [self.call()]
        until(lambda: health().json()["connected"])
        ids.append(topics[2].send(1))
        self.start(concurrency=2)
        calls += self.call(), self.call()
        self.assertCountEqual([call.id for call in calls], ids)

    def test_a_retry_waits_for_the_cleanup_after_a_time_limit(self):
        for kind in "cleaning_thread", "cleaning_coroutine":
            self.topics = {}
            slow = self.topic(kind, timeout=0.1)
            other = self.topic("cooperative", timeout=0.1)
            id = slow.send(1)
            self.start()
            cleanup = self.call()
            await_state(other, other.send(1), "parked")  # by a later time limit
            self.call()
            self.assertEqual(slow.status(id, "g").state, "leased")
            cleanup.socket.close()
            self.assertIn("time limit", await_state(slow, id, "parked").last_error)

    def test_a_blocked_event_loop_delays_no_acknowledgement_or_shutdown(self):
        topic = self.topic("blocking")
        first, second, unstarted = topic.send_batch(range(3))
        worker = self.start(shutdown_timeout=0)
        self.call().socket.close()
        self.call()
        await_state(topic, first, "acknowledged")
        worker.terminate()
        self.assertEqual(worker.wait(60), 0)
        self.assertIn("worker stopped", topic.status(second, "g").last_error)
        self.assertEqual(topic.status(unstarted, "g").state, "ready")

    def test_the_backoff_and_the_delivery_count_ignore_handoffs(self):
        topic = self.topic(deliveries=2)
        id, path = topic.send(1), f"/api/v3/topic/{topic.name}/consumer/g"
        for _ in range(10):
            message = http.post(path, headers={"Accept": "application/x-ndjson"}).json()
            http.patch(
                f"{path}/lease/{message['receiptHandle']}",
                json={"visibilityTimeoutSeconds": 0},
                headers={"Vqs-Experimental-Handoff": "1"},
            )
        self.start()
        self.call().socket.sendall(b"failed")
        call = self.call()  # and not in five minutes
        self.assertEqual((call.id, call.count), (id, 2))

    def test_the_time_limit_cancels_a_handler_and_frees_its_slot(self):
        kinds = "cooperative", "coroutine", "decorated"
        ids = {t: t.send(1) for t in [self.topic(kind, timeout=0.3) for kind in kinds]}
        self.start(concurrency=1)
        for _ in kinds:
            self.assertEqual(self.call().socket.recv(1), b"")
        for topic, id in ids.items():
            self.assertIn("time limit", await_state(topic, id, "parked").last_error)

    def test_a_stuck_worker_exits(self):
        workers = {}
        for what, kinds, limit in [
            ("all slots\n", ["thread", "thread"], 2),
            ("all slots of group g", ["thread"], 1),
            ("the event loop", ["blocking"], 2),
        ]:
            self.topics = {}
            for kind in kinds:
                self.topic(kind, timeout=0.1, concurrency=limit).send(1)
            workers[what] = self.start(concurrency=2)
        for what, worker in workers.items():
            self.assertEqual(worker.wait(60), 1)
            self.assertIn(what, worker.stderr.read())

    def test_a_type_whose_group_the_manifest_lacks_waits_and_the_others_run(self):
        other, renamed = self.topic(), self.topic(deliveries=0)
        renamed.send(1)
        (finished,) = receive(renamed.name)
        receipts = {"receiptHandles": [finished["receiptHandle"]]}
        path = f"/api/v3/topic/{renamed.name}/consumer/test/acknowledge"
        http.post(path, json=receipts).raise_for_status()
        declared = {"source": "shop", "topic": renamed.name, "groups": {"test": {}}}
        body = {"declarations": [declared]}
        http.post("/v1/declarations", json=body).raise_for_status()
        worker = self.start(concurrency=1)
        next(line for line in worker.stderr if "name: g, keepGroup: test" in line)
        self.assertEqual(other.send(1), self.call().id)

    def test_one_workers_new_groups_are_created_together(self):
        topic = Topic(uuid.uuid4().hex, int)
        id = topic.send(1)
        for group in "first", "late":
            topic.handler(group)(lambda payload: None)
            self.addCleanup(handlers.pop, (topic.name, group))
        with closing(Poller(handlers[topic.name, "first"], print)) as poller:
            self.assertEqual(len(poller.poll(client().nodes.in_use, 1, 0)), 1)
        self.assertEqual(topic.status(id, "late").state, "ready")

    def test_a_kept_group_has_its_new_name(self):
        topic = self.topic()
        id = topic.send(1)
        declared = {"source": topic.name, "topic": topic.name, "groups": {"g": {}}}
        body = {"declarations": [declared | {"aliases": {"renamed": "g"}}]}
        http.post("/v1/declarations", json=body).raise_for_status()
        until(lambda: topic.status(id, "renamed").state == "ready")
        self.assertTrue(topic.cancel(id, "renamed"))

    def test_one_suspect_runs_at_a_time_among_all_types(self):
        first, second = self.topic(deliveries=2), self.topic(deliveries=2)
        ids = first.send(1), second.send(2)
        headers = {"Accept": "application/json", "Vqs-Visibility-Timeout-Seconds": "1"}
        for topic in first, second:
            http.post(f"/api/v3/topic/{topic.name}/consumer/g", headers=headers)
        group = f"/v1/topics/{second.name}/groups/g"
        http.post(group + "/pause").raise_for_status()
        self.start(concurrency=4)
        call = self.call()
        http.post(group + "/resume").raise_for_status()
        await_state(second, ids[1], "waiting")
        self.assertEqual(second.send(3), self.call().id)
        call.socket.close()
        self.assertEqual(ids[1], self.call().id)

    def test_a_suspect_that_waits_for_a_slot_keeps_its_last_delivery(self) -> None:
        topic = self.topic(deliveries=2)
        id = topic.send(1)
        headers = {"Accept": "application/json", "Vqs-Visibility-Timeout-Seconds": "1"}
        http.post(f"/api/v3/topic/{topic.name}/consumer/g", headers=headers)
        topic.handler("g", lease=2)(lambda payload: None)
        handler = handlers.pop((topic.name, "g"))

        async def without_slots() -> Jobs:
            return Jobs(handler, 1, Slots(0), Suspects(), ThreadPoolExecutor(), print)

        jobs, stopping = asyncio.run(without_slots()), threading.Event()
        consumer = Consumer(jobs, 1, stopping, receive_ahead=False)
        with (
            closing(consumer.poller),
            jobs.leases.renewing(False),
            ThreadPoolExecutor() as threads,
        ):
            threads.submit(consumer.receive)
            try:
                until(jobs.count)
                await_state(topic, id, "ready")  # a confirmed lease ends as "parked"
            finally:
                stopping.set()
                jobs.stop()

    def test_an_interrupted_job_is_handed_back_after_its_cleanup(self):
        for kind in "cleaning_thread", "cleaning_coroutine":
            self.topics = {}
            topic = self.topic(kind, deliveries=2)
            id = topic.send(1)
            worker = self.start(shutdown_timeout=0, health_port=HEALTH_PORT)
            await_state(topic, id, "leased")
            until(lambda: health().json()["running"])
            worker.terminate()
            cleanup = self.call()
            self.assertEqual(topic.status(id, "g").state, "leased")
            cleanup.socket.close()
            self.assertEqual(worker.wait(60), 0)
            status = topic.status(id, "g")
            self.assertEqual(status.state, "ready")
            self.assertFalse(status.last_error)

    def test_an_outage_does_not_fail_the_health_check(self):
        self.topic()
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            url = f"http://127.0.0.1:{closed.getsockname()[1]}"
            worker = self.start(
                os.environ | {"TERCET_URL": url}, health_port=HEALTH_PORT
            )
            next(line for line in worker.stderr if "cannot receive" in line)
            report = health().raise_for_status().json()
            self.assertFalse(report["connected"])
            self.assertIn("ConnectError", report["reason"])

    def test_the_health_check_gives_the_reason_of_an_unready_node(self):
        self.topic()
        url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.start(os.environ | {"TERCET_URL": url}, health_port=HEALTH_PORT)
        while True:
            connection, _ = self.listener.accept()
            self.addCleanup(connection.close)
            if connection.recv(65536).startswith(b"GET /readyz"):
                break
        head = b"HTTP/1.1 503 \r\nContent-Type: text/plain\r\nContent-Length: 9\r\n\r\n"
        connection.sendall(head + b"no quorum")
        until(lambda: "no quorum" in health().json().get("reason", ""))
        self.assertFalse(health().raise_for_status().json()["connected"])

    def test_a_poll_that_was_left_does_not_prevent_a_normal_exit(self):
        self.topic().send(1)
        with socket.create_server(("127.0.0.1", 0)) as silent:
            urls = f"http://127.0.0.1:{silent.getsockname()[1]},{http.base_url}"
            worker = self.start(os.environ | {"TERCET_URL": urls})
            self.call().socket.close()
            worker.terminate()
            self.assertEqual(worker.wait(60), 0)
            self.assertIn("atexit has run", worker.stderr.read())

    def test_a_response_that_follows_the_stop_is_read(self):
        topic = self.topic()
        id, node = topic.send(1), (http.base_url.host, http.base_url.port)
        proxy = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        worker = self.start(os.environ | {"TERCET_URL": proxy})
        while True:
            connection, _ = self.listener.accept()
            self.addCleanup(connection.close)
            request = connection.recv(65536)
            if request.startswith(b"PATCH"):
                break
            if request.startswith(b"POST"):
                with socket.create_connection(node) as upstream:
                    upstream.sendall(request[:-2] + b"Connection: close\r\n\r\n")
                    response = b"".join(iter(lambda: upstream.recv(65536), b""))
                self.assertIn(id.encode(), response)
                worker.terminate()
                self.assertEqual(connection.recv(1), b"")  # the half-close
                connection.sendall(response)
        self.assertIn(b"Vqs-Experimental-Handoff", request)
