// Chooses the node that gets new requests, among those of one list of URLs.
//
// A host that has lost its power or its network refuses nothing, so a request to it ends only at its timeout. While a
// node has requests in flight, a ticker therefore counts how long it has been silent:
//
//   tick 6   The node is probed. Any response, to any request, resets the count.
//   tick 8   The other nodes are probed.
//   tick 9   If one of them has responded, the node is left. Otherwise nothing moves, and the probes are repeated.
//
// The count is in ticks, and not by the clock, so that a pause of this process is not blamed on the node.
//
// A follower forwards each request to the leader. While the node in use is a follower, the others are therefore
// probed now and then, and new requests go to the leader of the same cluster.
import type { Controls, Reply, Transport } from "./http.js";

const TICK_MS = 100;
const PROBE_TICKS = 6;
const PROBE_OTHERS_TICKS = 8;
const PROBE_TIMEOUT_SECONDS = 5;
/** For this long, a failover passes over a node that was left for its silence. */
const AVOID_SILENT_MS = 10_000;
const SEEK_LEADER_MS = 10_000;
/** For this long, a node that was left is not preferred for being the leader. */
const AVOID_LEADER_MS = 60_000;

/** A request in flight. */
export type Flight = Controls & {
  /** Called at most once, when its node is left for its silence and another is in use. */
  onLeave?: () => void;
  /** Set if this client has ended it, so that its failure says nothing about the node. */
  abandoned?: boolean;
};

export class Node {
  readonly url: string;
  readonly flights: Set<Flight> = new Set();
  probe: Controls | undefined;
  silentTicks = 0;
  /** The last tick after which it responded with a status below 500. */
  wellAtTick = -1;
  leftAt: number = -Infinity;
  /** Whether it was left for its silence, and has not responded since. */
  silent = false;
  /** The header Tercet-Role of its last response, and what that says. */
  header: unknown;
  role: string | undefined;
  cluster: string | undefined;

  constructor(url: string) {
    this.url = url;
  }
}

export class Nodes {
  readonly urls: string[];
  /** The route of the probes, and by default of the requests. */
  readonly exchange: Transport;
  inUse: Node;
  /** How often the node in use has changed. */
  moves = 0;
  private readonly all: Node[];
  private ticker: ReturnType<typeof setInterval> | undefined;
  private ticks = 0;
  private startedSinceTick = false;
  private soughtLeaderAt = -Infinity;

  constructor(urls: string[], exchange: Transport) {
    this.urls = urls;
    this.exchange = exchange;
    this.all = urls.map((url) => new Node(url));
    this.inUse = this.all[0] as Node;
  }

  /** Watches a request to the node in use, until the caller deletes it from that node's `flights`. */
  watch(flight: Flight): void {
    this.inUse.flights.add(flight);
    this.startedSinceTick = true;
    this.ticker ??= setInterval(() => this.tick(), TICK_MS).unref();
    this.seekLeader();
  }

  noteResponse(node: Node, { status, headers }: Reply): void {
    node.silentTicks = 0;
    node.silent = false;
    if (status < 500) node.wellAtTick = this.ticks;
    const header = headers["tercet-role"];
    if (header === node.header) return;
    const [role, ...parameters] = String(header ?? "").split(";").map((part) => part.trim());
    node.header = header;
    node.cluster = parameters.find((parameter) => /^cluster=./.test(parameter));
    node.role = node.cluster && role;
  }

  /** Leaves the node in use after an error that another node may not have. */
  failOver(): void {
    const now = performance.now();
    const others = this.after(this.inUse);
    const next = others.find(({ silent, leftAt }) => !silent || now - leftAt >= AVOID_SILENT_MS) ?? others[0];
    if (!next) return;
    this.inUse.leftAt = now;
    this.use(next);
  }

  private tick(): void {
    this.ticks++;
    const watching = this.all.some(({ flights }) => flights.size > 0);
    for (const node of this.all) {
      node.silentTicks = node.flights.size > 0 ? node.silentTicks + 1 : 0;
      if (node.silentTicks >= PROBE_TICKS) this.suspect(node);
    }
    if (watching) this.seekLeader();
    else if (!this.startedSinceTick) this.rest();
    this.startedSinceTick = false;
  }

  private suspect(node: Node): void {
    if (node.silentTicks % PROBE_TICKS === 0) this.probe(node);
    const waited = node.silentTicks - PROBE_OTHERS_TICKS;
    if (waited < 0) return;
    const others = this.after(node);
    const responders = others.filter(({ wellAtTick }) => wellAtTick >= this.ticks - waited);
    if (responders[0]) this.leave(node, responders.find((other) => leads(other, node)) ?? responders[0]);
    else if (waited % PROBE_TICKS === 0) others.forEach((other) => this.probe(other));
  }

  private leave(node: Node, next: Node): void {
    node.silent = true;
    node.leftAt = performance.now();
    if (node === this.inUse) this.use(next);
    const flights = [...node.flights];
    node.flights.clear();
    for (const flight of flights) flight.onLeave?.();
  }

  private seekLeader(): void {
    if (this.inUse.role !== "follower" || performance.now() - this.soughtLeaderAt < SEEK_LEADER_MS) return;
    this.soughtLeaderAt = performance.now();
    for (const other of this.after(this.inUse)) this.probe(other);
  }

  private probe(node: Node): void {
    if (node.probe) return;
    const controls = {};
    const request = { url: `${node.url}/livez`, method: "GET", headers: {}, body: Buffer.alloc(0) };
    const responded = (reply: Reply): void => {
      node.probe = undefined;
      this.noteResponse(node, reply);
      const preferred = reply.status < 500 && this.inUse.role === "follower" && leads(node, this.inUse);
      if (preferred && performance.now() - node.leftAt >= AVOID_LEADER_MS) this.use(node);
    };
    node.probe = controls;
    this.exchange({ ...request, timeoutSeconds: PROBE_TIMEOUT_SECONDS, controls, background: true })
      .then(responded, () => (node.probe = undefined));
  }

  /** Also ends the probes, because one that is still connecting would keep the process alive. */
  private rest(): void {
    clearInterval(this.ticker);
    this.ticker = undefined;
    for (const { probe } of this.all) probe?.abort?.();
  }

  private use(node: Node): void {
    this.inUse = node;
    this.moves++;
  }

  /** Returns the other nodes in the order of the list, starting with the next one. */
  private after(node: Node): Node[] {
    const at = this.all.indexOf(node);
    return [...this.all.slice(at + 1), ...this.all.slice(0, at)];
  }
}

function leads(node: Node, member: Node): boolean {
  return node.role === "leader" && node.cluster === member.cluster;
}

/** Returns the function that gives the same `Nodes` for as long as the URLs stay the same. */
export function nodesOf(readURLs: () => string[], exchange: Transport): () => Nodes {
  let nodes: Nodes | undefined;
  return () => {
    const urls = readURLs();
    if (nodes?.urls !== urls) nodes = new Nodes(urls, exchange);
    return nodes;
  };
}
