// Shares a worker's slots between its handlers. A slot runs one handler at a time.
//
// A group with a backlog reserves free slots and receives that many messages, so no message waits in a buffer while
// another worker is idle. Such groups take turns. An idle group must not reserve slots for the length of a long poll,
// unless it is the only one. It polls for one message, which gets the next free slot and is renewed until then.
//
// That message must not wait for a long job while another worker is idle. So a worker whose slots all stay in use
// becomes busy: it ends its long polls, and hands back the messages that still wait a little later. It then offers
// each free slot to all groups in turn, with receives that do not wait, until a slot is left over.
//
// While all groups with a backlog allow it, the worker receives ahead instead of reserving slots. It keeps a buffer of
// as many messages as it has just finished, so that no slot waits for a receive. What stays there is given back.
//
// A worker holds one suspect at a time, beside its other jobs. It hands back further ones with a delay. While it
// holds one that runs alone, it receives nothing, and hands back the messages that it has not started.
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Ahead, BUFFERED_MAX_MS } from "./ahead.js";
import { isUntrusted } from "./ca.js";
import { Interruption } from "./cancelled.js";
import { directNodes, origins, TercetError } from "./client.js";
import { GROUP_LIMITS } from "./codes.js";
import { nodeURLs } from "./config.js";
import { BATCH_MAX } from "./frames.js";
import { within } from "./handler.js";
import type { Handler } from "./handler.js";
import { backoffSeconds, runJob } from "./job.js";
import { Lease } from "./lease.js";
import { receive, WAIT_SECONDS } from "./receive.js";
import type { Delivery, Group, Poll, Received } from "./receive.js";
import { CULPRIT_FROM, CULPRIT_REASON, mayRunTogether, OTHERS_WAIT_SECONDS_MAX, postponeSeconds, runsAlone } from "./suspects.js";

const REJECTED = ["unauthorized", "forbidden", "invalid_name", "invalid_header"];
/** The receives that a group with a backlog has in flight, unless it receives ahead. */
const RECEIVES_MAX = 2;
/** The least time between two polls that return no messages. */
const POLL_INTERVAL_MS = 250;
/** After handlers have kept the event loop for this long, it reads sockets and signals before the next one starts. */
const TURN_MS = 50;
/** While no handler ends and no slot is free, a worker counts ticks of this length. */
const FULL_TICK_MS = 100;
const BUSY_TICKS = 3;
/** A message that is handed back goes behind the new ones, so it first gets this chance of a slot. */
const HAND_BACK_TICKS = 9;
/** The offers that idle groups do not take use about this share of one slot's time. */
const OFFERS_SHARE = 0.04;
const OFFER_INTERVAL_MAX_MS = 5000;

type Source = {
  handler: Handler;
  group: Group;
  limit: number;
  /** The messages that are requested, waiting or running. */
  used: number;
  waiting: number;
  stuck: number;
  receives: number;
  /** The receives that reserve slots or poll for one message. */
  polls: number;
  ahead: Ahead;
  backlog: boolean;
  pause: ReturnType<typeof setTimeout> | undefined;
  /** Until then, a busy worker offers it no slot unless it has a backlog. */
  offerAt: number;
  quietUntil: number;
};
type Job = {
  source: Source;
  message: Delivery;
  lease: Lease;
  /** It is not to be handed back. */
  kept: boolean;
  /** It was received ahead at the node's invitation. */
  invited: boolean;
  /** When it leaves the buffer, unless it has started. */
  startBy: number;
};

// All calls of `consume` and `runWorker` in a process are one worker, because a job that kills one kills them all.
/** The jobs that have had expired leases, and may run. */
const doubtful = new Set<Job>();
/** The one of them that runs alone. */
let sole: Job | undefined;
const allSources = new Set<Source>();
const schedulers = new Set<Scheduler>();

const isShutOut = (job: Job): boolean => sole !== undefined && sole !== job;

export type Health = { status: "ok" | "stopping"; running: number; stuck: number; connected: boolean; reason?: string };

export class Scheduler {
  readonly health: Health = { status: "ok", running: 0, stuck: 0, connected: false };
  private readonly slots: number;
  private bufferTimer: ReturnType<typeof setTimeout> | undefined;
  /** In the order of their turns. */
  private readonly sources: Source[];
  private readonly stopping = newController();
  /** Aborted once the worker begins to stop. */
  readonly stopped: AbortSignal = this.stopping.signal;
  /** Ends the long polls of the idle groups. It stays aborted while the worker is busy. */
  private idlePolls = newController();
  private fullTicks = 0;
  private fullTimer: ReturnType<typeof setTimeout> | undefined;
  /** The jobs whose leases have not ended. */
  private readonly jobs = new Set<Job>();
  private readonly waiting: Job[] = [];
  /** The nodes whose certificates were refused. It is unset once any node has responded. */
  private untrusted: Set<string> | undefined = new Set();
  private free: number;
  /** The polls that were left at a silent or unready node, and have not ended. */
  private leftPolls = 0;
  private planned = false;
  private failure: unknown;
  private receiveError = "";
  private onDrained = (): void => {};

  constructor(handlers: readonly Handler[], slots: number, receiveAhead?: boolean) {
    this.free = this.slots = slots;
    this.sources = handlers.map((handler) => {
      const { concurrency = slots, visibilityTimeoutSeconds: leaseSeconds = 60, deploymentId, start } = handler.options;
      const group = { topic: handler.topic, name: handler.group, leaseSeconds, deploymentId, start };
      const limit = Math.floor(concurrency);
      const counts = { used: 0, waiting: 0, stuck: 0, receives: 0, polls: 0, ahead: new Ahead(receiveAhead) };
      return { handler, group, limit, ...counts, backlog: false, pause: undefined, offerAt: 0, quietUntil: 0 };
    });
  }

  /** Handles messages until the signal is aborted. It throws for a wrong setting, and if all slots are stuck. */
  async run(signal: AbortSignal | undefined, shutdownSeconds: number): Promise<void> {
    if (signal?.aborted) return;
    const stop = (): void => this.stop();
    const stopped = new Promise((resolve) => this.stopping.signal.addEventListener("abort", resolve));
    const drained = new Promise<void>((resolve) => (this.onDrained = resolve));
    signal?.addEventListener("abort", stop);
    schedulers.add(this);
    this.sources.forEach((source) => allSources.add(source));
    linkGroups();
    this.plan();
    await stopped;
    this.sources.forEach((source) => allSources.delete(source));
    linkGroups();
    signal?.removeEventListener("abort", stop);

    // Wait for the handlers, then cancel them, and at last hand back the messages of those that ignore it.
    const reason = new Interruption();
    await within(shutdownSeconds, drained);
    this.jobs.forEach(({ lease }) => lease.cancel.abort(reason));
    await within(2, drained);
    this.jobs.forEach((job) => this.end(job, job.lease.interrupt(reason.message)));
    await within(5, drained);
    schedulers.delete(this);
    if (this.failure) throw this.failure;
  }

  /** Adds why the worker is not connected. An unready node says so long before it refuses a poll. */
  report(): Health {
    const outage = this.sources.some((source) => source.receives > 0) ? directNodes().outage() : "";
    const reason = outage || (this.health.connected ? "" : this.receiveError);
    return reason ? { ...this.health, connected: false, reason } : this.health;
  }

  private stop(failure?: unknown): void {
    if (this.health.status === "stopping") return;
    this.failure = failure;
    this.health.status = "stopping";
    this.stopping.abort();
    this.idlePolls.abort();
    clearTimeout(this.fullTimer);
    clearTimeout(this.bufferTimer);
    this.planSoon();
  }

  /** Waits for the end of this turn of the event loop, so that one receive fills all the slots that it frees. */
  private planSoon(): void {
    if (!this.planned) setImmediate(() => this.plan());
    this.planned = true;
  }

  private plan(): void {
    this.planned = false;
    if (this.health.status === "stopping") {
      for (const job of this.waiting.splice(0)) this.giveBack(job);
      for (const source of this.sources) clearTimeout(source.pause);
      if (this.jobs.size === 0 && !this.isPolling()) this.onDrained();
      return;
    }
    if (sole) this.handBackWaiting(isShutOut);
    this.startWaiting();
    const alone = this.sources.length === 1;
    const busy = this.idlePolls.signal.aborted;
    const buffering = !sole && this.fillBuffer();
    const ready = this.sources.filter((s) => {
      if (sole || s.pause || s.used >= s.limit || s.ahead.requested > 0) return false;
      return s.backlog ? !buffering && s.receives < RECEIVES_MAX : s.receives === 0;
    });
    let sharing = ready.filter((source) => alone || source.backlog).length;
    for (const source of ready) {
      const idle = !alone && !source.backlog;
      if (idle && !busy) {
        if (source.waiting === 0) void this.poll(source, 0, true);
        continue;
      }
      if (idle && performance.now() < source.offerAt) continue;
      // A slot is free once its handler returns, so a receive overlaps one round of acknowledgements.
      const room = Math.min(this.free, 2 * this.slots - this.jobs.size);
      const share = idle ? Math.min(room, 1) : Math.ceil(room / sharing--);
      const count = Math.min(share, source.limit - source.used, BATCH_MAX);
      if (count <= 0) continue;
      this.endTurn(source);
      void this.poll(source, count, alone);
      if (this.free > 0) this.planSoon();
    }
    // A buffer leaves no slot over, and would keep the idle groups from polling.
    if (busy && (buffering || (this.free > 0 && !this.planned))) {
      this.idlePolls = newController();
      this.planSoon();
    }
    const mayKeepMessages = !alone && (!busy || this.waiting.some(({ kept }) => !kept));
    if (this.free === 0 && mayKeepMessages) this.fullTimer ??= setTimeout(() => this.tickWhileFull(), FULL_TICK_MS);
  }

  private isPolling(): boolean {
    return this.leftPolls > 0 || this.sources.some((source) => source.receives > 0);
  }

  /** Receives ahead for the groups with a backlog, in turns. It returns false if they have to reserve slots. */
  private fillBuffer(): boolean {
    // A buffer would take each free slot from a group that reserves them.
    if (this.sources.some((s) => s.backlog && !s.ahead.allowed() && s.used < s.limit)) return false;
    const size = this.sources.reduce((sum, source) => sum + source.ahead.size(), 0);
    if (size === 0) return false;
    const requested = this.sources.reduce((sum, source) => sum + source.ahead.requested, 0);
    // As in `plan`, the acknowledgements may fall behind by one round.
    let room = Math.min(this.free + size - this.waiting.length, 2 * (this.slots + size) - this.jobs.size) - requested;
    // The slots that a poll has reserved would not be free for the buffer.
    const ready = this.sources.filter((s) => {
      const inOrder = s.limit === 1 || this.slots === 1; // two receives could overtake each other
      return s.backlog && s.ahead.allowed() && !s.pause && s.polls === 0 && !(inOrder && s.receives > 0);
    });
    ready.forEach((source, i) => {
      const own = source.limit + source.ahead.size() - source.used - source.ahead.requested;
      const count = Math.min(Math.ceil(room / (ready.length - i)), own, BATCH_MAX);
      const least = source.receives + source.waiting > 0 ? Math.min(source.ahead.size() / 2, BATCH_MAX) : 0;
      if (count <= 0 || count < least) return;
      room -= count;
      this.endTurn(source);
      void this.receiveAhead(source, count);
    });
    return true;
  }

  private async receiveAhead(source: Source, count: number): Promise<void> {
    const { invited } = source.ahead;
    const startBy = performance.now() + BUFFERED_MAX_MS;
    source.ahead.requested += count;
    const jobs = this.admit(source, await this.receive(source, { count, waitSeconds: 0, ahead: invited, stop: this.stopped }));
    source.ahead.requested -= count;
    // After a slow receive, those for which a slot is free are like any other messages.
    const slow = performance.now() >= startBy;
    const unbuffered = slow ? Math.min(this.free - this.waiting.length, source.limit - source.used) : 0;
    source.used += jobs.length;
    jobs.forEach((job, i) => {
      job.invited = invited;
      if (i >= unbuffered) job.startBy = startBy;
      this.enqueue(job);
    });
    if (slow) this.startWaiting();
    if (!this.stopped.aborted && (slow || !this.bufferTimer)) this.expireBuffer();
    this.planSoon();
  }

  private expireBuffer(): void {
    const now = performance.now();
    this.handBackWaiting((job) => job.startBy <= now);
    const next = this.waiting.reduce((first, job) => Math.min(first, job.startBy), Infinity);
    clearTimeout(this.bufferTimer);
    this.bufferTimer = next < Infinity ? setTimeout(() => this.expireBuffer(), next - now) : undefined;
  }

  private handBackWaiting(due: (job: Job) => boolean): void {
    for (const job of this.waiting.splice(0)) {
      if (job.kept || !due(job)) {
        this.waiting.push(job);
        continue;
      }
      job.source.waiting--;
      job.source.used--;
      void this.handBack(job);
    }
  }

  private endTurn(source: Source): void {
    this.sources.push(...this.sources.splice(this.sources.indexOf(source), 1));
  }

  private tickWhileFull(): void {
    this.fullTimer = undefined;
    if (this.health.running === this.slots) this.fullTicks++;
    if (this.fullTicks >= BUSY_TICKS) this.idlePolls.abort();
    if (this.fullTicks >= HAND_BACK_TICKS) this.handBackWaiting(() => true);
    this.planSoon();
  }

  private async poll(source: Source, reserved: number, wait: boolean): Promise<void> {
    const count = reserved || 1;
    const longest = this.health.connected ? WAIT_SECONDS : 1; // a short poll soon tells the health check about a connection
    const [waitSeconds, stop] = [wait ? longest : 0, reserved ? this.stopped : this.idlePolls.signal];
    this.free -= reserved;
    source.used += count;
    source.polls++;
    const jobs = this.admit(source, await this.receive(source, { count, waitSeconds, ahead: false, stop }));
    this.free += reserved;
    source.used -= count - jobs.length;
    source.polls--;
    if (reserved) this.startAll(jobs);
    else jobs.forEach((job) => this.enqueue(job));
    this.planSoon();
  }

  /** Makes one receive, and notes whether the group has a backlog. It never rejects. */
  private async receive(source: Source, poll: Omit<Poll, "onLeft">): Promise<Delivery[]> {
    const [began, wait] = [performance.now(), poll.waitSeconds > 0];
    const { count, ahead, stop } = poll;
    let [messages, moreAhead]: [Delivery[], boolean] = [[], false];
    source.receives++;
    try {
      const onLeft = (late: Promise<Received>): void => void this.readOn(source, late, ahead);
      ({ messages, moreAhead } = await receive(source.group, { ...poll, onLeft }));
      this.noteResponse();
    } catch (error) {
      if (!stop.aborted) this.noteFailure(source, error);
    }
    source.receives--;
    source.ahead.invited = moreAhead;
    if (ahead && source.backlog && messages.length === 0) return messages; // the group may still have retries
    source.backlog = wait ? messages.length === count : messages.length > 0;
    if (messages.length === 0 && !stop.aborted) this.rest(source, wait, performance.now() - began);
    return messages;
  }

  /** Spaces out the receives of a group that has just had no message. */
  private rest(source: Source, waited: boolean, tookMs: number): void {
    if (!waited) {
      const interval = Math.max(POLL_INTERVAL_MS, (tookMs * this.sources.length) / OFFERS_SHARE);
      source.offerAt = performance.now() + Math.min(interval, OFFER_INTERVAL_MAX_MS);
    } else if (tookMs < POLL_INTERVAL_MS) {
      source.pause ??= setTimeout(() => this.resume(source), POLL_INTERVAL_MS - tookMs);
    }
  }

  /** A new poll has taken over this one's slots, so what it still brings is handed back. */
  private async readOn(source: Source, late: Promise<Received>, invited: boolean): Promise<void> {
    this.leftPolls++;
    const { messages } = await late.catch(() => ({ messages: [] }));
    for (const job of this.admit(source, messages)) void this.handBack(Object.assign(job, { invited }));
    this.leftPolls--;
    this.planSoon();
  }

  /** If the message cannot be handed back without using up a delivery, it waits for a slot. */
  private async handBack(job: Job): Promise<void> {
    if (job.invited) return this.giveBack(job);
    const done = await job.lease.handOff();
    if (done) {
      this.forget(job);
    } else {
      job.kept = true;
      job.startBy = Infinity;
      job.source.used++;
      this.enqueue(job);
    }
    this.planSoon();
  }

  private giveBack(job: Job): void {
    this.end(job, job.invited ? job.lease.putBack() : job.lease.giveBack());
  }

  /** Holds the leases of received messages, and returns the jobs that may run. It ends the leases of the others. */
  private admit(source: Source, messages: Delivery[]): Job[] {
    const admitted: Job[] = [];
    for (const message of messages) {
      const job = { source, message, lease: new Lease(source.group, message), kept: false, invited: false, startBy: Infinity };
      this.jobs.add(job);
      job.lease.offered = message.suspect;
      if (message.expiredLeases === 0) {
        admitted.push(job);
      } else if (message.expiredLeases >= CULPRIT_FROM) {
        console.error(`tercet: message ${message.metadata.messageId} failed: ${CULPRIT_REASON}`);
        this.end(job, job.lease.release(backoffSeconds(message), CULPRIT_REASON, true));
      } else if ([...doubtful].every((other) => mayRunTogether(message, other.message))) {
        doubtful.add(job);
        if (runsAlone(message)) sole = job;
        admitted.push(job);
      } else {
        this.end(job, job.lease.postpone(postponeSeconds(message)));
      }
    }
    return admitted;
  }

  private forget(job: Job): void {
    this.jobs.delete(job);
    doubtful.delete(job);
    if (job !== sole) return;
    sole = undefined;
    schedulers.forEach((scheduler) => scheduler.planSoon());
  }

  private enqueue(job: Job): void {
    job.source.waiting++;
    this.waiting.push(job);
  }

  private startWaiting(): void {
    const starting: Job[] = [];
    for (const job of this.waiting.splice(0)) {
      const { source } = job;
      if (starting.length < this.free && source.used - source.waiting < source.limit && !isShutOut(job)) {
        source.waiting--;
        starting.push(job);
        this.endTurn(source);
      } else {
        this.waiting.push(job);
      }
    }
    this.startAll(starting);
  }

  private resume(source: Source): void {
    clearTimeout(source.pause);
    source.pause = undefined;
    this.planSoon();
  }

  // Each handler starts in a callback of its own, so that one that blocks has ended before the next one starts.
  private startAll(jobs: Job[]): void {
    let turnBegan = 0;
    const start = (job: Job, i: number): void => {
      if (i >= jobs.length) return;
      if (i === 0) turnBegan = performance.now();
      if (i === 0 || performance.now() - turnBegan < TURN_MS) return void this.start(job);
      this.free += jobs.length - i;
      this.startAll(jobs.splice(i));
    };
    this.free -= jobs.length;
    jobs.forEach((job, i) => setImmediate(start, job, i));
  }

  private async start(job: Job): Promise<void> {
    const { source, message, lease } = job;
    if (job === sole) {
      job.startBy = Infinity; // `confirm` learns of a cancellation
      await this.waitForOthers(source);
    }
    const refused = message.suspect && !(await lease.confirm());
    const began = performance.now();
    if (refused) {
      this.end(job, lease.postpone(postponeSeconds(message)));
    } else if (this.health.status === "stopping" || lease.lost) {
      this.giveBack(job);
    } else if (began >= job.startBy || isShutOut(job)) {
      void this.handBack(job); // after `startBy`, it may have been cancelled
    } else {
      let stuck: Promise<unknown> | undefined;
      this.health.running++;
      const endLease = await runJob(source.handler, message, lease, (ended) => (stuck = ended));
      this.end(job, endLease());
      if (stuck) await this.waitForStuck(source, stuck);
      this.health.running--;
      source.ahead.add(began);
    }
    this.fullTicks = 0;
    this.free++;
    source.used--;
    this.planSoon();
  }

  /** Waits for the handlers that are running in the process. The lease is not renewed meanwhile. */
  private async waitForOthers({ group }: Source): Promise<void> {
    const deadline = performance.now() + Math.min(OTHERS_WAIT_SECONDS_MAX, group.leaseSeconds / 2) * 1000;
    const othersRun = (): boolean => [...schedulers].some(({ health }) => health.running > 0);
    while (othersRun() && !this.stopped.aborted && performance.now() < deadline) await sleep(FULL_TICK_MS);
  }

  private end(job: Job, leaseEnded: Promise<void>): void {
    void leaseEnded.then(() => {
      this.forget(job);
      this.resume(job.source); // the group may have been at its limit of leases
    });
  }

  private async waitForStuck(source: Source, ended: Promise<unknown>): Promise<void> {
    source.stuck++;
    this.health.stuck++;
    if (source.stuck >= source.limit || this.health.stuck >= this.slots) {
      this.stop(new Error(`all slots for ${source.group.topic} are stuck: their handlers ignore the time limit's signal`));
    }
    await ended;
    source.stuck--;
    this.health.stuck--;
  }

  private noteResponse(): void {
    this.health.connected = true;
    this.untrusted = undefined;
  }

  private noteFailure(source: Source, error: unknown): void {
    if (!(error instanceof TercetError) || REJECTED.includes(error.code)) return this.stop(error);
    if (GROUP_LIMITS.includes(error.code)) return this.noteResponse();
    this.health.connected = false;
    this.receiveError = error.message;
    // Once a certificate has worked, the same error is an outage, such as an expired certificate.
    const { node = "", cause } = origins.get(error) ?? {};
    if (isUntrusted(cause) && this.untrusted?.add(node).size === new Set(nodeURLs()).size) {
      error.message += "; for a private CA, set NODE_EXTRA_CA_CERTS or TERCET_CA";
      return this.stop(error);
    }
    if (performance.now() < source.quietUntil) return;
    console.warn(`tercet: cannot receive from ${source.group.topic}, and keeps trying: ${error.message}`);
    source.quietUntil = performance.now() + 10_000;
  }
}

/** Tells each group of its topic's others. Otherwise one new group could acknowledge a message, and the next be refused for repeating it. */
function linkGroups(): void {
  const groups = [...allSources].map(({ group }) => group);
  for (const own of groups) {
    const alike = groups.filter(({ topic, deploymentId, start }) => topic === own.topic && deploymentId === own.deploymentId && !start);
    own.beside = alike.map(({ name }) => name).filter((name) => name !== own.name && /^[\w-]+$/.test(name)).join() || undefined;
  }
}

function newController(): AbortController {
  const controller = new AbortController();
  setMaxListeners(Infinity, controller.signal); // each poll listens
  return controller;
}
