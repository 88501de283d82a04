// Holds the leases of received messages. One timer renews them all, each after a third of its length.
// That is at most five seconds, because a renewal is how a worker learns that a message was cancelled.
//
// Handlers that block the event loop, one after the other, keep that timer from firing and requests from being sent.
// So each handler's end checks for that, and then sends its result and the renewals that are due from another thread.
import { cancelledError, wasCancelled } from "./cancelled.js";
import { BATCH_MAX } from "./frames.js";
import type { Group, Message } from "./receive.js";
import { change, extend, handOff, snooze } from "./settle.js";
import type { Failure, Route } from "./settle.js";
import type { Snooze } from "./snooze.js";
import { exchangeInThread } from "./thread.js";

const RENEWAL_TICK_MS = 100;
const RENEWAL_INTERVAL_MAX_MS = 5000 - RENEWAL_TICK_MS;
const BLOCKED_MS = 400;

type Batch = { leases: Lease[]; done: Promise<void>; send: () => void };

const held = new Set<Lease>();
/** Each function sends a batch that is being collected. */
const unsent = new Set<() => void>();
const acknowledge = inBatches(acknowledgeAll);
const putBack = inBatches(putBackAll);
let ticker: ReturnType<typeof setInterval> | undefined;
let lastTick = 0;
let tickBefore = 0;

const isBlocked = (): boolean => performance.now() - lastTick > BLOCKED_MS;
const route: Route = () => (isBlocked() ? { exchange: exchangeInThread } : {});

/** A lease that is renewed until it is acknowledged, released or given back. */
export class Lease {
  readonly group: Group;
  readonly message: Message;
  /** Aborted when the lease is lost, or the message is cancelled. */
  readonly cancel: AbortController = new AbortController();
  /** When the last renewal was sent, and when the last one succeeded. */
  renewedAt: number;
  confirmedAt: number;
  lost = false;
  /** Set for a suspect until `confirm`. It is not renewed, because that would confirm it. */
  offered = false;
  /** Set once the lease is being ended. It is renewed until that succeeds. */
  ended: Promise<void> | undefined;

  constructor(group: Group, message: Message) {
    if (held.size === 0) {
      tickBefore = lastTick = performance.now();
      ticker = setInterval(tick, RENEWAL_TICK_MS);
    }
    this.group = group;
    this.message = message;
    this.renewedAt = tickBefore; // the message may have waited in its socket while the event loop was blocked
    this.confirmedAt = lastTick;
    held.add(this);
  }

  acknowledge(): Promise<void> {
    return end(this, acknowledge);
  }

  release(afterSeconds: number, reason: string, final: boolean = false): Promise<void> {
    return end(this, async () => forget(this, await extend(route, this.group, this.message, afterSeconds, { reason, final })));
  }

  snooze(wanted: Snooze): Promise<void> {
    return end(this, async () => forget(this, await snooze(route, this.group, this.message, wanted)));
  }

  /** Hands the message off, or else releases it, which uses up a delivery. */
  giveBack(): Promise<void> {
    return end(this, async () => {
      const done = await this.handOff();
      if (!done) forget(this, await extend(route, this.group, this.message, 0, { reason: "" }));
    });
  }

  /** Returns a message that was received ahead at the node's invitation. It keeps its place in the group. */
  putBack(): Promise<void> {
    return end(this, putBack);
  }

  /** Hands the message off with a delay. If that fails, its lease runs out. */
  postpone(seconds: number): Promise<void> {
    return end(this, async () => {
      forget(this, undefined); // a renewal would confirm a suspect
      await handOff(this.group, this.message.receipt, seconds);
    });
  }

  /** Releases a message whose handler the worker's stop has ended. */
  interrupt(reason: string): Promise<void> {
    return end(this, async () => forget(this, await extend(route, this.group, this.message, 0, { reason, interrupted: true })));
  }

  /** Renews a suspect's lease, which counts against it from then on. It reports whether the handler may start. */
  async confirm(): Promise<boolean> {
    const failure = await extend(route, this.group, this.message, this.group.leaseSeconds);
    this.offered = false;
    if (!failure) this.confirmedAt = performance.now();
    return !failure || failure.code === "extend_past_expiry";
  }

  /** Reports whether the message was handed off. If not, the lease is still held. */
  async handOff(): Promise<boolean> {
    const done = await handOff(this.group, this.message.receipt, 0);
    if (done) forget(this, undefined);
    return done;
  }
}

function end(lease: Lease, request: (lease: Lease) => Promise<void>): Promise<void> {
  lease.ended ??= request(lease);
  if (isBlocked()) {
    unsent.forEach((send) => send());
    renewDue(lease);
  }
  return lease.ended;
}

function forget(lease: Lease, failure: Failure | undefined): void {
  held.delete(lease);
  if (held.size === 0) clearInterval(ticker);
  // A message is not found if an earlier attempt has acknowledged it.
  if (failure && failure.code !== "message_not_found" && !(lease.lost && wasCancelled(lease.cancel.signal))) {
    console.warn(`tercet: message ${lease.message.metadata.messageId} may be delivered again: ${failure.error}`);
  }
}

/** Returns a function that makes one request for the leases of a group that end in the same turn of the event loop. */
function inBatches(request: (group: Group, leases: Lease[]) => Promise<void>): (lease: Lease) => Promise<void> {
  const batches = new Map<Group, Batch>();
  return (lease) => {
    const { group } = lease;
    let batch = batches.get(group);
    if (!batch) {
      const leases: Lease[] = [];
      const { promise: done, resolve } = Promise.withResolvers<void>();
      const send = (): void => {
        clearImmediate(immediate);
        batches.delete(group);
        unsent.delete(send);
        resolve(request(group, leases));
      };
      const immediate = setImmediate(send);
      unsent.add(send);
      batches.set(group, (batch = { leases, done, send }));
    }
    if (batch.leases.push(lease) === BATCH_MAX) batch.send();
    return batch.done;
  };
}

async function putBackAll(group: Group, leases: Lease[]): Promise<void> {
  const fields = { visibilityTimeoutSeconds: 0, release: true, unstarted: true };
  const failures = await change(route, group, "extend", leases.map(({ message }) => message), fields);
  for (const lease of leases) forget(lease, failureOf(lease, failures));
}

async function acknowledgeAll(group: Group, leases: Lease[]): Promise<void> {
  const failures = await change(route, group, "acknowledge", leases.map(({ message }) => message));
  for (const lease of leases) {
    let failure = failureOf(lease, failures);
    // Messages with its concurrency key have arrived meanwhile, so the handler has to run again.
    if (failure?.code === "concurrency_coalesced_pending") failure = await extend(route, group, lease.message, 0, { reason: failure.error });
    forget(lease, failure);
  }
}

function tick(): void {
  const now = performance.now();
  // Just after a block, the results of the renewals have not been read yet.
  if (!isBlocked()) {
    held.forEach((lease) => {
      if (now - lease.confirmedAt > lease.group.leaseSeconds * 1000) lose(lease, () => lostError("it could not be renewed in time"));
    });
  }
  renewDue();
  [tickBefore, lastTick] = [lastTick, now];
}

function renewDue(except?: Lease): void {
  const now = performance.now();
  const due = new Map<Group, Lease[]>();
  held.forEach((lease) => {
    const interval = Math.min((lease.group.leaseSeconds * 1000) / 3, RENEWAL_INTERVAL_MAX_MS);
    if (lease === except || lease.lost || lease.offered || now - lease.renewedAt < interval) return;
    lease.renewedAt = now;
    if (!due.get(lease.group)?.push(lease)) due.set(lease.group, [lease]);
  });
  due.forEach((leases, group) => {
    while (leases.length > 0) void renew(group, leases.splice(0, BATCH_MAX));
  });
}

async function renew(group: Group, leases: Lease[]): Promise<void> {
  const messages = leases.map(({ message }) => message);
  const failures = await change(route, group, "extend", messages, { visibilityTimeoutSeconds: group.leaseSeconds });
  leases.forEach(async (lease) => {
    let failure = failureOf(lease, failures);
    if (failure?.code === "extend_past_expiry") failure = await extend(route, group, lease.message, group.leaseSeconds);
    if (!failure || failure.code === "extend_past_expiry") lease.confirmedAt = performance.now();
    else if (failure.code === "cancelled") lose(lease, cancelledError);
    else if (failure.code) lose(lease, () => lostError(failure.error));
  });
}

const lostError = (why: string): Error => new Error(`the lease is lost: ${why}`);

function lose(lease: Lease, reason: () => Error): void {
  if (!lease.lost && !lease.ended) lease.cancel.abort(reason());
  lease.lost = true;
}

function failureOf({ message }: Lease, failures: Failure[]): Failure | undefined {
  return failures.find(({ receiptHandle }) => receiptHandle === message.receipt);
}
