// Makes requests to Tercet, and fails over between its nodes. Written by `tercet init`.
//
//   TERCET_URL      the nodes' URLs, with commas between them; outside of production, `tercet dev` by default
//   TERCET_TOKEN    a token with the scope publish for a sender, and receive for a worker
//   TERCET_PREVIEW  in a preview, its name, which gives it topics of its own
import { request as http } from "node:http";
import { request as https } from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
/** @import { ClientRequest } from "node:http" */

/** @typedef {{ path: string; headers?: Record<string, unknown>; body?: string; timeoutSeconds?: number }} Request */

export class TercetError extends Error {
  // The cluster's error code, or "" if the network or a proxy failed.
  code = "";
  // "none" if the request had no effect, or "unknown" if it may have had one.
  outcome = "unknown";
  retryable = true;
}

// With these codes the node is well, and the group may take no message for now.
export const GROUP_LIMITS = ["concurrency_limit", "unsettled_limit", "delivery_rate_limit", "paused"];

let failovers = 0;

// post makes one attempt. After a failure that another node may not have, all requests go to the next node.
/** @type {<T>(request: Request, parse: (body: Buffer) => T, signal?: AbortSignal) => Promise<T>} */
export async function post(request, parse, signal) {
  const before = failovers;
  const nodes = nodeURLs();
  const url = new URL(nodes[before % nodes.length] + request.path);
  const outgoing = (url.protocol === "https:" ? https : http)(url, {
    method: "POST",
    headers: encodeHeaders(request.headers ?? {}),
    timeout: (request.timeoutSeconds ?? 5) * 1000,
    signal,
  });
  try {
    return parse(await exchange(outgoing, request.body ?? ""));
  } catch (cause) {
    const error = cause instanceof TercetError ? cause : networkError(cause);
    error.message = `${url.host}: ${error.message}`;
    if (!GROUP_LIMITS.includes(error.code) && !signal?.aborted && failovers === before) failovers++;
    throw error;
  }
}

// retry repeats a request for some seconds. It tells each attempt whether an earlier one may have had an effect.
/** @type {<T>(seconds: number, attempt: (uncertain: boolean) => Promise<T>) => Promise<T>} */
export async function retry(seconds, attempt) {
  const deadline = performance.now() + seconds * 1000;
  let uncertain = false;
  for (let pause = 20; ; pause = Math.min(pause * 2, 1000)) {
    try {
      return await attempt(uncertain);
    } catch (error) {
      if (!(error instanceof TercetError)) throw error;
      if (uncertain) error.outcome = "unknown";
      if (!error.retryable || performance.now() >= deadline) throw error;
      uncertain = error.outcome === "unknown";
    }
    await sleep(pause * (0.5 + Math.random() / 2));
  }
}

/** @type {(topic: string) => string} */
export function topicPath(topic) {
  if (typeof topic !== "string" || !topic) throw new TypeError("the topic needs a name");
  return `/api/v3/topic/${previewPrefix()}${encodeURIComponent(topic)}`;
}

// previewPrefix returns the start of a preview's topic names, as `tercet apply` derives it.
/** @type {() => string} */
function previewPrefix() {
  const name = process.env.TERCET_PREVIEW;
  if (name === undefined) return "";
  if (!/^\S+$/.test(name)) throw new Error("TERCET_PREVIEW is empty or has white space: name the preview, or unset it in production");
  const escaped = name.replace(/[^A-Za-z0-9-]+/g, (text) => Buffer.from(text).toString("hex").toUpperCase().replace(/../g, "_$&"));
  return `preview__${escaped}__`;
}

// The variables are read on use, so a build needs none.
/** @type {() => string[]} */
function nodeURLs() {
  const list = process.env.TERCET_URL ?? (process.env.NODE_ENV === "production" ? "" : "http://127.0.0.1:7301");
  const urls = list.split(/[\s,]+/).filter(Boolean);
  if (urls.length === 0 || !urls.every((url) => /^https?:\/\//.test(url) && URL.canParse(url))) {
    throw new Error("set TERCET_URL to the nodes' URLs, such as https://q1.example.com:7300,https://q2.example.com:7300");
  }
  return urls.map((url) => url.replace(/\/+$/, ""));
}

// encodeHeaders adds the token, leaves out what is not set, and makes Node.js send UTF-8.
/** @type {(headers: Record<string, unknown>) => Record<string, string>} */
function encodeHeaders(headers) {
  const token = process.env.TERCET_TOKEN?.trim() || "none";
  return Object.fromEntries(
    Object.entries({ ...headers, "Content-Type": "application/json", Authorization: `Bearer ${token}` })
      .filter(([, value]) => value !== undefined && value !== null)
      .map(([name, value]) => [name, Buffer.from(String(value)).toString("latin1")]),
  );
}

/** @type {(outgoing: ClientRequest, body: string) => Promise<Buffer>} */
function exchange(outgoing, body) {
  return new Promise((resolve, reject) => {
    outgoing.on("error", reject);
    outgoing.on("timeout", () => outgoing.destroy(new Error("no response in time")));
    outgoing.on("response", (response) => {
      /** @type {Buffer[]} */
      const chunks = [];
      const status = response.statusCode ?? 0;
      response.on("error", reject);
      response.on("data", (chunk) => chunks.push(chunk));
      response.on("end", () => (status < 300 ? resolve(Buffer.concat(chunks)) : reject(httpError(status, Buffer.concat(chunks)))));
    });
    outgoing.end(Buffer.from(body));
  });
}

/** @type {(status: number, body: Buffer) => TercetError} */
function httpError(status, body) {
  try {
    const { error, code, outcome } = JSON.parse(body.toString());
    const retryable = status >= 500 || status === 408 || (status === 429 && !GROUP_LIMITS.includes(code));
    if (code && outcome) return Object.assign(new TercetError(error), { code, outcome, retryable });
  } catch {
    // The response is a proxy's.
  }
  return new TercetError(`HTTP ${status}`);
}

/** @type {(cause: unknown) => TercetError} */
function networkError(cause) {
  const { message, syscall } = Object(cause).errors?.[0] ?? cause;
  const outcome = syscall === "connect" || syscall === "getaddrinfo" ? "none" : "unknown";
  return Object.assign(new TercetError(message), { outcome });
}
