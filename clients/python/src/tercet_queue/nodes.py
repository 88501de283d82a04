"""Chooses the node that gets new requests.

A host that has lost its power or its network refuses nothing, so a request to it ends
only at its timeout. While a node has requests in flight, a ticker therefore counts how
long it has been silent:

  tick 6   The node is probed. Any response, to any request, resets the count.
  tick 8   The other nodes are probed.
  tick 9   If one of them has responded, the node is left. Otherwise nothing moves, and
           the probes are repeated.

The count is in ticks, and not by the clock, so that a pause of this process is not
blamed on the node.

A follower forwards each request to the leader. While the node in use is a follower, the
others are therefore probed now and then, and new requests go to the leader of the same
cluster.
"""

import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import httpx2

from .threads import Task

TICK_SECONDS = 0.1
PROBE_TICKS = 6
PROBE_OTHERS_TICKS = 8
SEEK_LEADER_SECONDS = 10
AVOID_SILENT_SECONDS = 10  # in a failover, after a node was left for its silence
AVOID_LEADER_SECONDS = 60  # in the search for the leader, after a node was left


@dataclass(eq=False)
class Node:
    url: str
    watchers: set[Task] = field(default_factory=set)  # one for each request in flight
    probing: bool = False
    silent_ticks: int = 0
    well_at_tick: int = -1  # the last after which it responded with a status below 500
    left_at: float = -math.inf
    silent: bool = False  # it was left for its silence, and has not responded since
    role: str = ""
    cluster: str = ""

    def leads(self, member: "Node") -> bool:
        return self.role == "leader" and self.cluster == member.cluster


class Nodes:
    def __init__(
        self,
        urls: list[str],
        probe: Callable[[str], httpx2.Response],
        start: Callable[[Task], bool],
    ) -> None:
        self.all = [Node(url) for url in urls]
        self.probe, self.start = probe, start

        self.lock = threading.Lock()  # guards the rest, and the nodes
        self.in_use = self.all[0]
        self.ticking = False
        self.ticks = 0
        self.sought_leader_at = -math.inf

    def watch(self, node: Node, on_leave: Task) -> None:
        """Until `unwatch`, call `on_leave` once if the node is left for its silence."""
        with self.lock:
            node.watchers.add(on_leave)
            self.ticking = self.ticking or self.start(self._run_ticker)
            self._seek_leader()

    def unwatch(self, node: Node, on_leave: Task) -> None:
        with self.lock:
            node.watchers.discard(on_leave)

    def note_response(self, node: Node, response: httpx2.Response) -> None:
        role, *parameters = response.headers.get("tercet-role", "").split(";")
        fields = (parameter.strip().partition("=") for parameter in parameters)
        cluster = next((value for name, _, value in fields if name == "cluster"), "")
        with self.lock:
            node.silent_ticks, node.silent = 0, False
            node.role, node.cluster = role.strip() if cluster else "", cluster
            if response.status_code < 500:
                node.well_at_tick = self.ticks

    def fail_over(self, node: Node) -> None:
        """Leave a node after an error that another node may not have."""
        with self.lock:
            others, now = self.after(node), time.monotonic()
            if node is not self.in_use or not others:
                return
            cutoff = now - AVOID_SILENT_SECONDS
            usable = [n for n in others if not n.silent or n.left_at <= cutoff]
            node.left_at, self.in_use = now, (usable or others)[0]

    def after(self, node: Node) -> list[Node]:
        """Return the other nodes in the list's order, starting with the next one."""
        index = self.all.index(node)
        return self.all[index + 1 :] + self.all[:index]

    def tick(self) -> bool:
        """Return False if no request is in flight, which ends the ticker."""
        with self.lock:
            self.ticks += 1
            self.ticking = any(node.watchers for node in self.all)
            for node in self.all:
                node.silent_ticks = node.silent_ticks + 1 if node.watchers else 0
                if node.silent_ticks >= PROBE_TICKS:
                    self._suspect(node)
            if self.ticking:
                self._seek_leader()
            return self.ticking

    def _run_ticker(self) -> None:
        while True:
            time.sleep(TICK_SECONDS)
            if not self.tick():
                return

    def _suspect(self, node: Node) -> None:
        if node.silent_ticks % PROBE_TICKS == 0:
            self._start_probe(node)
        waited = node.silent_ticks - PROBE_OTHERS_TICKS
        if waited < 0:
            return
        others = self.after(node)
        responders = [n for n in others if n.well_at_tick >= self.ticks - waited]
        if responders:
            leaders = [other for other in responders if other.leads(node)]
            self._leave(node, (leaders or responders)[0])
        elif waited % PROBE_TICKS == 0:
            for other in others:
                self._start_probe(other)

    def _leave(self, node: Node, successor: Node) -> None:
        node.silent, node.left_at = True, time.monotonic()
        if node is self.in_use:
            self.in_use = successor
        while node.watchers:
            node.watchers.pop()()

    def _seek_leader(self) -> None:
        now = time.monotonic()
        due = now - self.sought_leader_at >= SEEK_LEADER_SECONDS
        if due and self.in_use.role == "follower":
            self.sought_leader_at = now
            for other in self.after(self.in_use):
                self._start_probe(other)

    def _start_probe(self, node: Node) -> None:
        node.probing = node.probing or self.start(lambda: self._run_probe(node))

    def _run_probe(self, node: Node) -> None:
        well = False
        with suppress(Exception):  # whatever the cause, the node has not responded
            response = self.probe(node.url)
            self.note_response(node, response)
            well = response.status_code < 500
        with self.lock:
            node.probing = False
            better = self.in_use.role == "follower" and node.leads(self.in_use)
            avoided = time.monotonic() - node.left_at < AVOID_LEADER_SECONDS
            if well and better and not avoided:
                self.in_use = node
