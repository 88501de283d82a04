// Stores a list of messages in one topic, with as many requests as it takes. Each message gets its own result.
//
// Even a lone message travels as a batch. As HTTP headers, its own would be open to instrumentation and proxies, and
// since a request can leave in another caller's context, it could get that caller's trace.
import { Batches, mayPassInPart } from "./batches.js";
import { FIRST_ATTEMPT, post, TercetError } from "./client.js";
import { isRetried, TOTAL } from "./codes.js";
import { BATCH_MAX, BATCH_TYPE, writeFrames } from "./frames.js";
import { sendLimit } from "./limit.js";
import { GENERATED_PREFIX, IDEMPOTENCY_KEY, REQUEST_HEADERS } from "./outgoing.js";
import type { Outgoing } from "./outgoing.js";
import { retry, RETRY_SECONDS } from "./retry.js";
import type { Attempts } from "./retry.js";

export type Sent = {
  /** A message that another region has deferred has no ID yet. */
  messageId: string | null;
  /**
   * Set if an earlier message has the same `idempotencyKey`, so that this one will not be delivered.
   * After a failover, that may be the call's own first attempt.
   */
  duplicate?: true;
};

export type Pending = {
  message: Outgoing;
  /** Set once an attempt may have stored the message. */
  uncertain: boolean;
  /** Set once a proxy has refused it as a batch. */
  unframed?: boolean;
  resolve(sent: Sent): void;
  reject(error: unknown): void;
};

/** What the last response has allowed. Another node may refuse so many, and then gets smaller batches. */
let batchMax = BATCH_MAX;

/**
 * Makes one request at a time, and gives up after RETRY_SECONDS without progress. It never rejects.
 * If the messages are `ordered`, none is sent before an earlier one that is still to be retried.
 */
export async function publish(path: string, messages: Pending[], ordered: boolean): Promise<void> {
  const batches = new Batches(messages, () => batchMax);
  try {
    while (!batches.done) await retry(RETRY_SECONDS, (attempts) => storeNext(path, batches, ordered, attempts));
  } catch (error) {
    fail(batches.takeAll(), error);
  }
}

/** Settles what it can of the next batch, and puts the rest back. It throws if it has settled no message. */
async function storeNext(path: string, batches: Batches<Pending>, ordered: boolean, attempts: Attempts): Promise<void> {
  const { batch, results, error } = await batches.sendNext((next) => attempt(path, next, attempts));
  if (!results && (!(error instanceof TercetError) || TOTAL.includes(error.code))) {
    batches.putFirst(batch);
    throw error;
  }
  const again: Pending[] = [];
  let failure: unknown;
  batch.forEach((pending, i) => {
    const result = (results?.[i] ?? error) as Sent | TercetError;
    // Only an earlier attempt can have had a generated key.
    if (!(result instanceof TercetError)) return pending.resolve(pending.message.generated ? { messageId: result.messageId } : result);
    pending.uncertain ||= result.outcome === "unknown";
    if (!result.retryable) return fail([pending], result);
    again.push(pending);
    failure = result;
  });
  if (ordered) batches.putFirst(again);
  else batches.putLast(again);
  if (again.length === batch.length) throw failure;
}

async function attempt(path: string, batch: Pending[], attempts: Attempts): Promise<(Sent | TercetError)[]> {
  try {
    return await sendLimit.run((since) => request(path, batch, attempts.deadline(since)), attempts);
  } catch (error) {
    if (!(error instanceof TercetError)) throw error;
    for (const pending of batch) pending.uncertain ||= error.outcome === "unknown";
    if (batch.length > 1 || error.code || !mayPassInPart(error) || !isFramed(batch)) throw error;
    (batch[0] as Pending).unframed = true;
    return attempt(path, batch, attempts);
  }
}

function fail(messages: Pending[], error: unknown): void {
  if (!(error instanceof TercetError)) return messages.forEach((pending) => pending.reject(error));
  const { message, code, retryable, hint } = error;
  const [none, unknown] = ["none", "unknown"].map((outcome) => {
    return Object.assign(new TercetError(message), { code, outcome, retryable, hint });
  });
  for (const pending of messages) pending.reject(pending.uncertain ? unknown : none);
}

function isFramed(batch: Pending[]): boolean {
  const { message, unframed } = batch[0] as Pending;
  return batch.length > 1 || (message.kind !== undefined && !unframed);
}

function request(path: string, batch: Pending[], deadline: number): Promise<(Sent | TercetError)[]> {
  const { headers: own, body } = (batch[0] as Pending).message;
  // While no cell can have the generated keys, any cell may take their messages.
  const isNew = ({ message, uncertain }: Pending): boolean =>
    !uncertain && (message.generated || !message.headers[IDEMPOTENCY_KEY]?.startsWith(GENERATED_PREFIX));
  const headers: Record<string, unknown> = {};
  if (batch.every(isNew) && batch.some(({ message }) => message.generated)) headers[FIRST_ATTEMPT] = true;
  if (!isFramed(batch)) {
    const lone = { path, body, headers: { ...own, ...headers }, repeatable: true, deadline, untraced: true };
    return post(lone, (data) => [parseResult(JSON.parse(data.toString()))]);
  }
  for (const name of REQUEST_HEADERS) headers[name] = own[name];
  const frames = writeFrames(batch.map(({ message }) => message));
  const rawHeaders = { "content-type": BATCH_TYPE };
  const all = { path: `${path}/batch`, body: frames, headers, rawHeaders, repeatable: true, deadline };
  return post(all, (data, reply, copied) => {
    batchMax = Math.max(Number(reply.headers["tercet-batch-max"]) || 0, BATCH_MAX);
    return parseResults(data, batch.length, copied);
  });
}

export function parseResults(data: Buffer, count: number, copied: boolean): (Sent | TercetError)[] {
  const { results } = JSON.parse(data.toString());
  if (results?.length !== count) throw new Error("the response does not have one result for each message");
  const parsed: (Sent | TercetError)[] = results.map(parseResult);
  if (count === 1 && parsed[0] instanceof TercetError) throw parsed[0]; // like any failed request, it may cause a failover
  for (const result of copied ? parsed : []) {
    if (!(result instanceof TercetError)) continue;
    if (result.retryable) throw result; // the request at the other node may yet store every message
    result.outcome = "unknown";
  }
  return parsed;
}

function parseResult(result: Record<string, unknown>): Sent | TercetError {
  const { messageId, duplicate, deferred, status, statusCode, code, error, hint = "" } = result;
  if (typeof messageId === "string" && messageId) return duplicate ? { messageId, duplicate: true } : { messageId };
  if (deferred || status === "deferred") return { messageId: null };
  if (status !== "failed") throw new Error("the response has no message ID");
  const outcome = Number(statusCode) < 500 || statusCode === 501 || statusCode === 503 ? "none" : "unknown";
  const retryable = isRetried(Number(statusCode), String(code));
  return Object.assign(new TercetError(String(error)), { code, outcome, retryable, hint });
}
