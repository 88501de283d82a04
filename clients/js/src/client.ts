// Makes requests to the cluster, and fails over between its nodes. Senders, workers and pushed routes all use it.
/// <reference types="node" preserve="true" />
import { setTimeout as sleep } from "node:timers/promises";
import { nodeURLs, token, topicSegment } from "./config.js";
import { exchange } from "./http.js";
import type { Reply } from "./http.js";

export type Request = {
  path: string;
  method?: string;
  /** The values are sent as UTF-8, and left out if they are not set. */
  headers?: Record<string, unknown>;
  /** These are sent as they are, and override all others. The names are in lower case. */
  rawHeaders?: Record<string, string>;
  body?: string | Buffer;
  timeoutSeconds?: number;
  stop?: AbortSignal | undefined;
  nodes?: string[];
  exchange?: typeof exchange;
};

export class TercetError extends Error {
  /** The cluster's error code, or "" if the network or a proxy failed. */
  code = "";
  /** "none" if the request had no effect, or "unknown" if it may have had one. */
  outcome = "unknown";
  retryable = true;
}

/** What lies behind an error of `post`: the node's URL, and either its reply or the network's error. */
export const origins = new WeakMap<TercetError, { node: string; reply: Reply | undefined; cause: unknown }>();

/** With these codes the node is well, and the group may take no message for now. */
export const GROUP_LIMITS = ["concurrency_limit", "unsettled_limit", "delivery_rate_limit", "paused"];
/** Every node would give these responses. */
const SAME_EVERYWHERE = [...GROUP_LIMITS, "topic_not_found", "group_not_found", "message_not_found", "conflict", "topic_full"];

/** How long a call of the application keeps trying. */
export const RETRY_SECONDS = 15;

let failovers = 0;

/** Makes one attempt. After a failure that another node may not have, all requests go to the next node. */
export async function post<T>(request: Request, parse: (body: Buffer, reply: Reply) => T, signal?: AbortSignal): Promise<T> {
  const { nodes = nodeURLs(), method = "POST", body = "", timeoutSeconds = 5, stop } = request;
  const before = failovers;
  const node = nodes[before % nodes.length] as string;
  const pending = (request.exchange ?? exchange)({
    url: node + request.path,
    headers: encodeHeaders(request),
    body: typeof body === "string" ? Buffer.from(body) : body,
    method,
    timeoutSeconds,
    signal,
    stop,
  });
  let reply: Reply | undefined;
  try {
    reply = await pending;
    if (reply.status >= 300) throw httpError(reply);
    return parse(reply.body, reply);
  } catch (cause) {
    const error = cause instanceof TercetError ? cause : networkError(cause);
    error.message = `${new URL(node).host}: ${error.message}`;
    origins.set(error, { node, reply, cause });
    if (!SAME_EVERYWHERE.includes(error.code) && !signal?.aborted && !stop?.aborted && failovers === before) failovers++;
    throw error;
  }
}

/** Repeats a request for some seconds. It tells each attempt whether an earlier one may have had an effect. */
export async function retry<T>(seconds: number, attempt: (uncertain: boolean) => Promise<T>): Promise<T> {
  const deadline = performance.now() + seconds * 1000;
  let uncertain = false;
  for (let failures = 0; ; await backOff(failures++)) {
    try {
      return await attempt(uncertain);
    } catch (error) {
      if (!(error instanceof TercetError)) throw error;
      if (uncertain) error.outcome = "unknown";
      if (!error.retryable || performance.now() >= deadline) throw error;
      uncertain = error.outcome === "unknown";
    }
  }
}

export function backOff(earlierFailures: number): Promise<void> {
  return sleep(Math.min(20 * 2 ** earlierFailures, 1000) * (0.5 + Math.random() / 2));
}

export function topicPath(topic: string): string {
  return `/api/v3/topic/${topicSegment(topic)}`;
}

/** Reports whether the network's error is about the node's certificate. */
export function isUntrusted(cause: unknown): boolean {
  return /CERT|UNABLE_TO_VERIFY/.test(Object(cause).code);
}

function encodeHeaders({ headers, rawHeaders }: Request): Record<string, string> {
  const encoded: Record<string, string> = {};
  for (const [name, value] of Object.entries({ ...headers, authorization: `Bearer ${token()}` })) {
    if (value !== undefined && value !== null) encoded[name.toLowerCase()] = Buffer.from(String(value)).toString("latin1");
  }
  return Object.assign(encoded, { "content-type": "application/json" }, rawHeaders);
}

function httpError({ status, body }: Reply): TercetError {
  try {
    const { error, code, outcome } = JSON.parse(body.toString());
    const retryable = status >= 500 || status === 408 || (status === 429 && !GROUP_LIMITS.includes(code));
    if (code && outcome) return Object.assign(new TercetError(error), { code, outcome, retryable });
  } catch {
    // The response is a proxy's.
  }
  return new TercetError(`HTTP ${status}`);
}

function networkError(cause: unknown): TercetError {
  const { message, syscall } = Object(cause).errors?.[0] ?? cause;
  const outcome = syscall === "connect" || syscall === "getaddrinfo" || isUntrusted(cause) ? "none" : "unknown";
  return Object.assign(new TercetError(message), { outcome });
}
