// Runs a handler for each message of a consumer group. Written by `tercet init`.
import { GROUP_LIMITS, TercetError } from "./client.js";
import { describe } from "./describe.js";
import { hold } from "./lease.js";
import { receive } from "./receive.js";
/** @import { Lease } from "./lease.js" */
/** @import { Message, Metadata } from "./receive.js" */

// A handler's signal is aborted when its lease is lost, or when the worker cannot wait for it any longer.
/** @template T @typedef {(payload: T, metadata: Metadata & { signal: AbortSignal }) => unknown} Handler */
/** @typedef {{ afterSeconds: number } | { acknowledge: true }} Retry */
/**
 * @typedef {object} ConsumeOptions
 * @property {number} [concurrency] how many handlers run at once
 * @property {number} [visibilityTimeoutSeconds] the lease: how long a message stays hidden after its worker has crashed
 * @property {(error: unknown, metadata: Metadata) => Retry | void} [retry] overrides the backoff
 * @property {AbortSignal} [signal] stops the worker
 * @property {number} [shutdownTimeoutSeconds] how long its handlers may then continue
 * @property {string} [deploymentId] receives only this deployment's messages
 */

const REJECTED = ["unauthorized", "forbidden", "invalid_name", "invalid_header"];

// consume runs until options.signal is aborted. It outlasts outages, and throws only for a wrong token, name or setting.
/** @type {<T>(topic: string, group: string, handler: Handler<T>, options?: ConsumeOptions) => Promise<void>} */
export async function consume(topic, group, handler, options = {}) {
  const { concurrency = 1, visibilityTimeoutSeconds: leaseSeconds = 60, shutdownTimeoutSeconds = 30, signal, deploymentId } = options;
  if (!group || typeof handler !== "function") throw new TypeError("consume needs a topic, a group and a handler");
  if (!(concurrency >= 1 && leaseSeconds >= 1)) throw new RangeError("concurrency and visibilityTimeoutSeconds must be at least 1");
  const source = { topic, name: group, leaseSeconds, deploymentId };
  /** @type {Map<Lease, Promise<void>>} */
  const running = new Map();
  let busy = 0;
  let wake = () => {};
  let quietUntil = 0;
  // A handler is idle once it returns, so the next receive overlaps one round of acknowledgements.
  const idle = () => Math.min(concurrency - busy, 2 * concurrency - running.size);

  /** @type {(message: Message) => void} */
  function start(message) {
    const lease = hold(source, message);
    busy++;
    const done = handle(message, lease, handler, options).then(async (endLease) => {
      busy--;
      wake();
      await endLease();
      running.delete(lease);
      wake();
    });
    running.set(lease, done);
  }

  /** @type {() => Promise<Message[]>} */
  async function poll() {
    try {
      return await receive(source, idle(), signal);
    } catch (error) {
      if (!(error instanceof TercetError) || REJECTED.includes(error.code)) throw error;
      if (!signal?.aborted && !GROUP_LIMITS.includes(error.code) && performance.now() >= quietUntil) {
        console.warn(`tercet: cannot receive from ${topic}, and keeps trying: ${error.message}`);
        quietUntil = performance.now() + 10_000;
      }
      return [];
    }
  }

  try {
    while (!signal?.aborted) {
      // Nothing is prefetched, so no lease runs out in a buffer.
      const messages = idle() > 0 ? await poll() : [];
      messages.forEach(start);
      if (messages.length === 0) await within(0.25, [new Promise((resolve) => (wake = () => resolve(null)))]);
    }
  } finally {
    await shutDown(running, shutdownTimeoutSeconds);
  }
}

// handle runs the handler, and returns the function that ends its lease.
/** @type {<T>(message: Message, lease: Lease, handler: Handler<T>, options: ConsumeOptions) => Promise<() => Promise<void>>} */
async function handle(message, lease, handler, options) {
  const { metadata } = message;
  try {
    await handler(parse(message.body), {
      ...metadata,
      get signal() {
        return lease.cancel.signal; // Node.js creates it on first use, which is slow
      },
    });
  } catch (error) {
    console.error(`tercet: delivery ${metadata.deliveryCount} of message ${metadata.messageId} failed:`, error);
    const retry = lease.cancel.signal.aborted ? { afterSeconds: 0 } : chooseRetry(error, metadata, options);
    if ("afterSeconds" in retry) return () => lease.release(Math.ceil(retry.afterSeconds), describe(error));
  }
  return lease.acknowledge;
}

const utf8 = new TextDecoder("utf-8", { fatal: true });

/** @type {<T>(body: Buffer) => T} */
function parse(body) {
  try {
    return JSON.parse(utf8.decode(body));
  } catch (error) {
    throw Object.assign(new Error("the message cannot be read as JSON"), { cause: error });
  }
}

// By default, the delay starts at a second and doubles up to five minutes.
/** @type {(error: unknown, metadata: Metadata, options: ConsumeOptions) => Retry} */
function chooseRetry(error, metadata, options) {
  try {
    const { acknowledge, afterSeconds } = Object(options.retry?.(error, metadata));
    if (acknowledge === true) return { acknowledge };
    if (afterSeconds >= 0) return { afterSeconds };
  } catch (failure) {
    console.error("tercet: the retry function failed:", failure);
  }
  return { afterSeconds: Math.min(2 ** (metadata.deliveryCount - 1), 300) };
}

// shutDown waits for the handlers, then cancels them, and at last releases the messages of those that ignore it.
/** @type {(running: Map<Lease, Promise<void>>, seconds: number) => Promise<void>} */
async function shutDown(running, seconds) {
  const reason = new Error("the worker stopped before the handler finished");
  await within(seconds, running.values());
  running.forEach((_, lease) => lease.cancel.abort(reason));
  await within(2, running.values());
  await within(5, Array.from(running.keys(), (lease) => lease.release(0, reason.message)));
}

// within waits for promises, but no longer than some seconds.
/** @type {(seconds: number, promises: Iterable<Promise<unknown>>) => Promise<void>} */
async function within(seconds, promises) {
  const delay = Math.min(seconds * 1000, 2 ** 31 - 1); // a longer timer would fire at once
  let timer;
  await Promise.race([Promise.all(promises), new Promise((resolve) => (timer = setTimeout(resolve, delay)))]);
  clearTimeout(timer);
}
