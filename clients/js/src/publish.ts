// Stores a list of messages in one topic, with as many requests as it takes. Each message gets its own result.
//
// Even a lone message travels as a batch. As HTTP headers, its own would be open to instrumentation and proxies, and
// since a request can leave in another caller's context, it could get that caller's trace.
import { backOff, FIRST_ATTEMPT, origins, post, RETRY_SECONDS, TercetError } from "./client.js";
import { isRetried, isSplit, TOTAL } from "./codes.js";
import { BATCH_MAX, BATCH_TYPE, FRAME_OVERHEAD, writeFrames } from "./frames.js";
import { NotSentError, sendLimit } from "./limit.js";
import { GENERATED_PREFIX, IDEMPOTENCY_KEY, REQUEST_HEADERS } from "./outgoing.js";
import type { Outgoing } from "./outgoing.js";

/** A message that another region has deferred has no ID yet. */
export type Sent = { messageId: string | null };

export type Pending = {
  message: Outgoing;
  /** Set once an attempt may have stored the message. */
  uncertain: boolean;
  /** Set once a proxy has refused it as a batch. */
  unframed?: boolean;
  resolve(sent: Sent): void;
  reject(error: unknown): void;
};

export const BATCH_BYTES_MAX: number = 3 << 20;

/**
 * Makes one request at a time, and gives up after RETRY_SECONDS without progress. It never rejects.
 * If the messages are `ordered`, none is sent before an earlier one that is still to be retried.
 */
export async function publish(path: string, messages: Pending[], ordered: boolean): Promise<void> {
  const stack = messages.slice().reverse();
  let most = BATCH_MAX;
  let failures = 0;
  let deadline = Infinity;
  while (stack.length > 0) {
    const batch = take(stack, most);
    const again: Pending[] = [];
    let failure: unknown;
    try {
      const results = await sendLimit.run(() => {
        deadline = Math.min(deadline, performance.now() + RETRY_SECONDS * 1000);
        return request(path, batch);
      });
      batch.forEach((pending, i) => {
        const result = results[i] as Sent | TercetError;
        if (!(result instanceof TercetError)) return pending.resolve(result);
        pending.uncertain ||= result.outcome === "unknown";
        if (!result.retryable) return fail([pending], result);
        again.push(pending);
        failure = result;
      });
      most = Math.min(2 * most, BATCH_MAX);
    } catch (error) {
      if (!(error instanceof TercetError) || error instanceof NotSentError) return fail(batch.concat(stack), error);
      for (const pending of batch) pending.uncertain ||= error.outcome === "unknown";
      if (TOTAL.includes(error.code)) return fail(batch.concat(stack), error);
      if (batch.length > 1 && mayPassInPart(error)) {
        most = batch.length >> 1;
        stack.push(...batch.reverse());
        continue;
      }
      if (!error.code && mayPassInPart(error) && isFramed(batch)) {
        stack.push(Object.assign(batch[0] as Pending, { unframed: true }));
        continue;
      }
      if (error.retryable) again.push(...batch);
      else fail(batch, error);
      failure = error;
    }
    if (ordered) stack.push(...again.reverse());
    else stack.unshift(...again.reverse());
    if (again.length < batch.length) [failures, deadline] = [0, Infinity];
    else if (performance.now() >= deadline) return fail(stack, failure);
    else await backOff(failures++);
  }
}

/** Removes the messages of the next request. */
function take(stack: Pending[], most: number): Pending[] {
  const batch: Pending[] = [];
  let bytes = 0;
  while (stack.length > 0 && batch.length < most) {
    const { kind, headBytes, bodyBytes } = (stack[stack.length - 1] as Pending).message;
    bytes += FRAME_OVERHEAD + headBytes + bodyBytes;
    if (batch[0] && (kind === undefined || kind !== batch[0].message.kind || bytes > BATCH_BYTES_MAX)) break;
    batch.push(stack.pop() as Pending);
  }
  return batch;
}

// A proxy may limit the size of a request, or look for a header that a batch has only in its frames.
export function mayPassInPart(error: TercetError): boolean {
  if (error.code) return isSplit(error);
  const { reply, cause } = origins.get(error) ?? {};
  return reply ? reply.status < 500 && reply.status !== 429 : Object(cause).syscall === "write";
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

function request(path: string, batch: Pending[]): Promise<(Sent | TercetError)[]> {
  const { headers: own, body } = (batch[0] as Pending).message;
  // While no cell can have the generated keys, any cell may take their messages.
  const isNew = ({ message, uncertain }: Pending): boolean =>
    !uncertain && (message.generated || !message.headers[IDEMPOTENCY_KEY]?.startsWith(GENERATED_PREFIX));
  const headers: Record<string, unknown> = {};
  if (batch.every(isNew) && batch.some(({ message }) => message.generated)) headers[FIRST_ATTEMPT] = true;
  if (!isFramed(batch)) {
    const lone = { path, body, headers: { ...own, ...headers }, repeatable: true, untraced: true };
    return post(lone, (data) => [parseResult(JSON.parse(data.toString()))]);
  }
  for (const name of REQUEST_HEADERS) headers[name] = own[name];
  const frames = writeFrames(batch.map(({ message }) => message));
  const rawHeaders = { "content-type": BATCH_TYPE };
  const all = { path: `${path}/batch`, body: frames, headers, rawHeaders, repeatable: true };
  return post(all, (data, _, copied) => parseResults(data, batch.length, copied));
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
  const { messageId, deferred, status, statusCode, code, error, hint = "" } = result;
  if (typeof messageId === "string" && messageId) return { messageId };
  if (deferred || status === "deferred") return { messageId: null };
  if (status !== "failed") throw new Error("the response has no message ID");
  const outcome = Number(statusCode) < 500 || statusCode === 501 || statusCode === 503 ? "none" : "unknown";
  const retryable = isRetried(Number(statusCode), String(code));
  return Object.assign(new TercetError(String(error)), { code, outcome, retryable, hint });
}
