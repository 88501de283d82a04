// Lets concurrent sends share a request. A send goes at once unless an earlier one to its topic is in flight.
// Batches therefore form under load, and a lone sender never waits.
import { building } from "./build.js";
import type { Defaults } from "./build.js";
import { topicPath } from "./client.js";
import { BATCH_MAX } from "./frames.js";
import type { SendOptions } from "./outgoing.js";
import { publish } from "./publish.js";
import type { Pending, Sent } from "./publish.js";

/** A request that is slow, or is being retried, holds up later sends for no longer than this. */
const WAIT_MAX_MS = 20;

type Queue = { name: string; path: string; waiting: Pending[]; inFlight: number; timer?: ReturnType<typeof setTimeout> };

const queues = new Map<string, Queue>();

/** Some messages of a `sendBatch` have failed. `results` has the ID or the error of each message, in order. */
export class BatchError extends Error {
  results: (Sent | Error)[];

  constructor(results: (Sent | Error)[]) {
    const errors = results.filter((result) => !("messageId" in result)) as Error[];
    super(`${errors.length} of ${results.length} messages failed, the first with: ${errors[0]?.message}`);
    this.results = results;
  }
}

export function sendOne(topic: string, defaults: Defaults, body: string, options: SendOptions): Promise<Sent> {
  return building(topic, defaults, (builder) => new Promise((resolve, reject) => {
    const path = topicPath(topic);
    const pending = { message: builder.build(body, options), uncertain: false, resolve, reject };
    const messageId = builder.capture(body, options);
    if (messageId) return resolve({ messageId });
    enqueue(path, pending);
  }));
}

/** Sends messages in order. One that cannot be encoded fails alone. */
export function sendMany<M extends SendOptions>(
  topic: string,
  defaults: Defaults,
  messages: readonly M[],
  encode: (message: M) => string | Promise<string>,
): Promise<Sent[]> {
  if (!Array.isArray(messages)) throw new TypeError("sendBatch takes an array, such as [{ payload: 1 }, { payload: 2 }]");
  return building(topic, defaults, async (builder) => {
    const path = topicPath(topic);
    const results = new Array<Sent | Error>(messages.length);
    const batch: Pending[] = [];
    let failed = false;
    for (let i = 0; i < messages.length; i++) {
      const resolve = (sent: Sent): void => void (results[i] = sent);
      const reject = (error: unknown): void => {
        results[i] = error instanceof Error ? error : new Error(String(error));
        failed = true;
      };
      try {
        const options = messages[i] as M;
        const encoded = encode(options);
        const body = typeof encoded === "string" ? encoded : await encoded;
        const message = builder.build(body, options);
        const messageId = builder.capture(body, options);
        if (messageId) resolve({ messageId });
        else batch.push({ message, uncertain: false, resolve, reject });
      } catch (error) {
        reject(error);
      }
    }
    await publish(path, batch, true);
    if (failed) throw new BatchError(results);
    return results as Sent[];
  });
}

function enqueue(path: string, pending: Pending): void {
  const { kind } = pending.message;
  if (kind === undefined) return void publish(path, [pending], false);
  const name = kind + path;
  let queue = queues.get(name);
  if (!queue) queues.set(name, (queue = { name, path, waiting: [], inFlight: 0 }));
  const count = queue.waiting.push(pending);
  if (queue.inFlight === 0 || count === BATCH_MAX) void flush(queue);
  else if (count === 1) queue.timer = setTimeout(flush, WAIT_MAX_MS, queue);
}

async function flush(queue: Queue): Promise<void> {
  clearTimeout(queue.timer);
  queue.inFlight++;
  await publish(queue.path, queue.waiting.splice(0), false);
  // The callers that have just got their results run first, so that their next messages join this batch.
  process.nextTick(() => {
    queue.inFlight--;
    if (queue.waiting.length > 0) void flush(queue);
    else if (queue.inFlight === 0) queues.delete(queue.name);
  });
}
