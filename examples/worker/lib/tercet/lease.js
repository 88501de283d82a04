// Renews, acknowledges and releases the leases of received messages. Written by `tercet init`.
import { post, retry } from "./client.js";
import { BATCH_MAX, groupPath } from "./receive.js";
/** @import { Group, Message } from "./receive.js" */

/**
 * @typedef {object} Lease
 * @property {AbortController} cancel aborted when the lease is lost
 * @property {() => Promise<void>} acknowledge
 * @property {(afterSeconds: number, reason: string) => Promise<void>} release
 */
/** @typedef {{ receiptHandle: string; code: string; error: string }} Failure */
/** @typedef {{ receiptHandles: string[]; failures: Promise<Failure[]> }} Batch */

// hold renews a lease after each third of it, until the message is acknowledged or released.
/** @type {(group: Group, message: Message) => Lease} */
export function hold(group, message) {
  const cancel = new AbortController();
  const renewal = setTimeout(renew, (group.leaseSeconds * 1000) / 3);
  const expiry = setTimeout(() => lose("it could not be renewed in time"), group.leaseSeconds * 1000);
  let ended = false;

  /** @type {() => Promise<void>} */
  async function renew() {
    try {
      const failure = await extend(group, message, group.leaseSeconds);
      if (failure && failure.code !== "extend_past_expiry") throw new Error(failure.error);
      if (ended) return;
      renewal.refresh();
      expiry.refresh();
    } catch (error) {
      lose(Object(error).message);
    }
  }

  /** @type {(why: string) => void} */
  function lose(why) {
    if (!ended) cancel.abort(new Error(`the lease is lost: ${why}`));
  }

  /** @type {(request: () => Promise<Failure | undefined>) => Promise<void>} */
  async function end(request) {
    if (ended) return;
    ended = true;
    clearTimeout(renewal);
    clearTimeout(expiry);
    const failure = await request().catch((error) => ({ code: "", error: error.message }));
    // A message is not found if an earlier attempt has acknowledged it.
    if (failure && failure.code !== "message_not_found") {
      console.warn(`tercet: message ${message.metadata.messageId} may be delivered again: ${failure.error}`);
    }
  }

  return {
    cancel,
    acknowledge: () => end(() => acknowledge(group, message)),
    release: (afterSeconds, reason) => end(() => extend(group, message, afterSeconds, { release: true, reason })),
  };
}

/** @type {Map<Group, Batch>} */
const batches = new Map();

// acknowledge makes one request for the messages that finish in the same turn of the event loop.
/** @type {(group: Group, message: Message) => Promise<Failure | undefined>} */
async function acknowledge(group, message) {
  let batch = batches.get(group);
  if (!batch || batch.receiptHandles.length === BATCH_MAX) {
    /** @type {string[]} */
    const receiptHandles = [];
    const failures = new Promise((resolve) => setImmediate(resolve)).then(() => {
      batches.delete(group);
      return change(group, "acknowledge", { receiptHandles });
    });
    batch = { receiptHandles, failures };
    batches.set(group, batch);
  }
  batch.receiptHandles.push(message.receipt);
  const failure = (await batch.failures).find(({ receiptHandle }) => receiptHandle === message.receipt);
  // Messages with its concurrency key have arrived meanwhile, so the handler has to run again.
  if (failure?.code === "concurrency_coalesced_pending") return extend(group, message, 0, { release: true, reason: failure.error });
  return failure;
}

// extend hides a message for some seconds, or until just before it expires.
/** @type {(group: Group, message: Message, seconds: number, release?: object) => Promise<Failure | undefined>} */
async function extend(group, message, seconds, release) {
  const [failure] = await change(group, "extend", { receiptHandles: [message.receipt], visibilityTimeoutSeconds: seconds, ...release });
  const left = Math.floor((message.metadata.expiresAt.getTime() - Date.now()) / 1000) - 1;
  return failure?.code === "extend_past_expiry" && left > 0 && left < seconds ? extend(group, message, left, release) : failure;
}

// change keeps trying for the length of a lease, and leaves a silent node early enough to reach another.
/** @type {(group: Group, action: string, body: object) => Promise<Failure[]>} */
function change(group, action, body) {
  const request = { path: `${groupPath(group)}/${action}`, body: JSON.stringify(body), timeoutSeconds: Math.min(5, group.leaseSeconds / 3) };
  return retry(group.leaseSeconds, () => post(request, (response) => [...JSON.parse(response.toString()).failed]));
}
