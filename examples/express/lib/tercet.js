// Connects @vercel/queue to Tercet. Written by `tercet init`: import these functions instead of the SDK's.
//
//   TERCET_URL             the cluster; outside of production, `tercet dev` by default
//   TERCET_TOKEN           a token with the scopes publish and receive
//   TERCET_WEBHOOK_SECRET  the signing secret, or else WEBHOOK_SECRET; without it, every push is refused
//   TERCET_PREVIEW         in a preview, its name, which gives it topics of its own
//   DEPLOYMENT_ID          only if messages are pinned to the deployment that sent them
import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, createHmac, randomUUID, timingSafeEqual } from "node:crypto";
import { readFile } from "node:fs/promises";
import { SourceMap } from "node:module";
import { relative } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import { inspect } from "node:util";
import { JsonTransport, parseCallback, PollingQueueClient, QueueClient } from "@vercel/queue";
/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { BatchSendMessage, BatchSendOptions, BatchSendResult, MessageHandler, MessageMetadata, SendOptions, SendResult } from "@vercel/queue" */

/** @typedef {Parameters<QueueClient["handleCallback"]>[1]} CallbackOptions */
/** @typedef {AsyncIterable<Uint8Array> | Uint8Array[]} Chunks */
/** @typedef {Request | { request: Request }} WebRequest */
/** @typedef {Parameters<ReturnType<QueueClient["handleNodeCallback"]>>} NodeArguments */
/** @typedef {NodeArguments[0] | (IncomingMessage & { body?: unknown })} NodeRequest */
/** @typedef {NodeArguments[1] | ServerResponse} NodeResponse */
/** @typedef {{ retentionDefaultSeconds?: number, retentionMaxSeconds?: number }} TopicSettings */
/** @typedef {{ debounce?: { key: string, maxWaitSeconds?: number } }} Debounce */
/** @typedef {<T>(topic: string, payload: T, options?: SendOptions & Debounce) => Promise<SendResult<T>>} Send */
/** @typedef {<T>(topic: string, messages: readonly (BatchSendMessage<T> & Debounce)[], options?: BatchSendOptions) => Promise<BatchSendResult[]>} SendBatch */

const HOUR = 3600;
const DAY = 24 * HOUR;
const BODY_BYTES_MAX = 1 << 20; // Tercet pushes a larger message by its ID
const ERROR_BYTES_MAX = 200; // what Tercet records of an error
const BEYOND_LATIN1 = /[\u0100-\uffff]/; // the SDK throws on these characters in a key

// These three use the polling client: in development, QueueClient would also run the handlers in this process.
/** @type {Send} */
export const send = async (topic, payload, options = {}) => {
  const name = prefix() + topic;
  return new PollingQueueClient(connection()).send(name, payload, await withRetention(name, withUTF8(withDebounce(options))));
};

/** @type {SendBatch} */
export const sendBatch = async (topic, messages, options) => {
  const name = prefix() + topic;
  const batch = await Promise.all(messages.map((message) => withRetention(name, withDebounce(message))));
  if (batch.some((message) => BEYOND_LATIN1.test(partHead(message)))) return sendUTF8Batch(name, batch);
  return new PollingQueueClient(connection()).sendBatch(name, batch, options);
};

/** @type {PollingQueueClient["receive"]} */
export const receive = async (topic, group, handler, options) =>
  new PollingQueueClient(connection()).receive(prefix() + topic, group, withoutPrefix(handler), {
    ...options,
    retry: withoutPrefix((error, metadata) => options?.retry?.(error, metadata)),
  });

// handleCallback makes a route that takes a Request, or an event with one. It verifies each push, and reports errors to Tercet.
/** @type {<T = unknown>(handler: MessageHandler<T>, options?: CallbackOptions) => (input: WebRequest) => Promise<Response>} */
export function handleCallback(handler, options) {
  const handle = pushHandler(handler, options);
  return async (input) => {
    const request = "request" in input ? input.request : input;
    return handle(request.headers, await readBody(request.body ?? []));
  };
}

// handleNodeCallback is handleCallback for Express, Fastify and the Pages Router.
/** @type {<T = unknown>(handler: MessageHandler<T>, options?: CallbackOptions) => (req: NodeRequest, res: NodeResponse) => Promise<void>} */
export function handleNodeCallback(handler, options) {
  const handle = pushHandler(handler, options);
  return async (req, res) => {
    let response;
    try {
      const headers = new Headers();
      for (const [name, value] of Object.entries(req.headers)) {
        if (!name.startsWith(":")) headers.set(name, String(value));
      }
      if (Buffer.isBuffer(req.body)) response = await handle(headers, req.body);
      else if ("readableDidRead" in req && !req.readableDidRead) response = await handle(headers, await readBody(req));
      else {
        // A parsed body passes only if JSON.stringify restores the signed bytes, as it does for the messages of send.
        const body = Buffer.from(JSON.stringify(req.body) ?? "");
        const altered = body.length !== Number(headers.get("content-length"));
        response = await handle(headers, body);
        if (response.status === 401 && altered && signatureProblem(headers, body).includes("not signed")) {
          response = failure(500, "the signature needs the raw body: mount this route before express.json(), or set bodyParser: false");
        }
      }
    } catch {
      response = failure(400, "cannot read the request"); // in Express 4, a rejection would end the process
    }
    if (!("setHeader" in res)) return res.status(response.status).json(await response.json());
    response.headers.forEach((value, name) => res.setHeader(name, value));
    res.statusCode = response.status;
    res.end(await response.text());
  };
}

// The variables are read on use, so a build needs none.
function connection() {
  const url = process.env.TERCET_URL || (process.env.NODE_ENV === "production" ? "" : "http://127.0.0.1:7301");
  if (!/^https?:\/\/[^,]+$/.test(url)) throw new Error("set TERCET_URL to one URL of the cluster, such as https://queue.example.com");
  return {
    region: "iad1",
    resolveBaseUrl: () => new URL(url),
    token: process.env.TERCET_TOKEN?.trim() || "none",
    deploymentId: process.env.DEPLOYMENT_ID || null,
  };
}

/** @type {(path: string, body?: string, headers?: Record<string, string>) => Promise<Response>} */
function callTercet(path, body, headers) {
  const { resolveBaseUrl, token } = connection();
  return fetch(resolveBaseUrl().href.replace(/\/*$/, path), {
    method: body ? "POST" : "GET",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json", ...headers },
    body: body ?? null,
    signal: AbortSignal.timeout(10_000 + ((body?.length ?? 0) >> 8)), // four more seconds for each MiB
  });
}

// prefix returns the start of a preview's topic names, as `tercet apply` derives it.
function prefix() {
  const name = process.env.TERCET_PREVIEW;
  if (name === undefined) return "";
  if (!/^\S+$/.test(name)) throw new Error("TERCET_PREVIEW is empty or has white space: name the preview, or unset it in production");
  const escaped = name.replace(/[^A-Za-z0-9-]+/g, (text) => Buffer.from(text).toString("hex").toUpperCase().replace(/../g, "_$&"));
  return `preview__${escaped}__`;
}

// withoutPrefix gives a callback the same topic names in a preview as in production.
/** @type {<T, R>(callback: (value: T, metadata: MessageMetadata) => R) => typeof callback} */
function withoutPrefix(callback) {
  return (value, metadata) => callback(value, { ...metadata, topicName: metadata.topicName.slice(prefix().length) });
}

// withDebounce makes a delayed message replace the one with the same key that is not due yet.
/** @type {<T extends SendOptions & Debounce>(options: T) => T} */
function withDebounce(options) {
  if (options.debounce === undefined) return options;
  const { key, maxWaitSeconds } = options.debounce;
  const maxWait = maxWaitSeconds === undefined ? {} : { "Tercet-Debounce-Max-Wait-Seconds": String(maxWaitSeconds) };
  return { ...options, headers: { ...options.headers, "Tercet-Debounce-Key": debounceKey(key), ...maxWait } };
}

// debounceKey returns a key, or its hash if a header cannot hold it.
/** @type {(key: string) => string} */
function debounceKey(key) {
  if (typeof key !== "string" || !key) throw new TypeError("debounce.key must be a string that is not empty");
  const fits = Buffer.byteLength(key) <= 256 && !/^ | $|[^ -~\x80-\uffff]/.test(key);
  return fits ? key : createHash("sha256").update(key).digest("hex");
}

// withUTF8 spells keys as their UTF-8 bytes, which the SDK's send passes on. They then equal the keys of other clients.
/** @type {(options: SendOptions) => SendOptions} */
function withUTF8(options) {
  const encode = (/** @type {object} */ fields) =>
    Object.fromEntries(Object.entries(fields).map(([name, value]) => {
      return [name, typeof value === "string" && BEYOND_LATIN1.test(value) ? Buffer.from(value).toString("latin1") : value];
    }));
  return { ...encode(options), headers: encode(options.headers ?? {}) };
}

// sendUTF8Batch stands in for the SDK's sendBatch, which would encode those bytes a second time.
/** @type {(topic: string, messages: BatchSendMessage<unknown>[]) => Promise<BatchSendResult[]>} */
async function sendUTF8Batch(topic, messages) {
  const boundary = randomUUID();
  const parts = messages.map((message) => `--${boundary}\r\n${partHead(message)}\r\n${new JsonTransport().serialize(message.payload)}\r\n`);
  const headers = { "content-type": `multipart/mixed; boundary=${boundary}` };
  const response = await callTercet(`/api/v3/topic/${encodeURIComponent(topic)}/batch`, `${parts.join("")}--${boundary}--`, headers);
  const text = await response.text();
  if (!response.ok) throw new Error(`cannot send the batch: HTTP ${response.status}: ${text}`);
  return JSON.parse(text).results;
}

/** @type {(message: BatchSendMessage<unknown>) => string} */
function partHead(message) {
  const lines = Object.entries({
    "Content-Type": "application/json",
    "Vqs-Deployment-Id": connection().deploymentId ?? undefined,
    "Vqs-Idempotency-Key": message.idempotencyKey || undefined,
    "Vqs-Experimental-Concurrency-Key": message.experimental_concurrencyKey || undefined,
    "Vqs-Delay-Seconds": message.delaySeconds,
    "Vqs-Retention-Seconds": message.retentionSeconds,
  })
    .concat(Object.entries(message.headers ?? {}).filter(([name]) => !/^(vqs-|content-type$)/i.test(name)))
    .flatMap(([name, value]) => (value === undefined ? [] : `${name}: ${value}`));
  if (lines.some((line) => /[\r\n]/.test(line))) throw new TypeError("a key or header has a line break");
  return lines.join("\r\n") + "\r\n";
}

// withRetention keeps a delayed message for a day after it is due, or as long as the topic allows. It never shortens the topic's default.
/** @type {<T extends SendOptions>(topic: string, options: T) => Promise<T>} */
async function withRetention(topic, options) {
  const delay = options.delaySeconds;
  if (!delay || options.retentionSeconds !== undefined) return options;
  const settings = await topicSettings(topic);
  if (!settings) return options;
  const usual = settings.retentionDefaultSeconds || DAY;
  const limit = settings.retentionMaxSeconds || 7 * DAY;
  const afterDelay = limit > 7 * DAY && delay >= Math.max(usual, DAY) ? usual : Math.min(usual, HOUR);
  const retentionSeconds = Math.min(delay + DAY, limit);
  return retentionSeconds > Math.max(usual, delay + afterDelay) ? { ...options, retentionSeconds } : options;
}

/** @type {Map<string, Promise<TopicSettings | null>>} */
const topics = new Map();

// topicSettings caches a topic's settings for a minute, and returns null if they are unknown. A transient failure is not cached.
/** @type {(topic: string) => Promise<TopicSettings | null>} */
function topicSettings(topic) {
  let settings = topics.get(topic);
  if (!settings) {
    settings = readTopicSettings(topic);
    topics.set(topic, settings);
    const forget = () => topics.delete(topic);
    settings.then(() => setTimeout(forget, 60_000).unref(), forget);
  }
  return settings.catch(() => null);
}

// A topic that does not exist yet has the defaults. A token with only the scope publish may read only its retention.
/** @type {(topic: string) => Promise<TopicSettings | null>} */
async function readTopicSettings(topic) {
  const path = `/v1/topics/${encodeURIComponent(topic)}`;
  const whole = await callTercet(path);
  const denied = whole.status === 403;
  if (denied) await whole.text();
  const response = denied ? await callTercet(`${path}/retention`) : whole;
  const body = JSON.parse(await response.text());
  if (response.ok) return denied ? body : body.settings;
  if (body.code === "topic_not_found") return {};
  if (denied && [403, 404].includes(response.status)) return null; // an older release lacks that route
  throw new Error(`cannot read topic ${topic}: HTTP ${response.status}`);
}

// The SDK's response hides the errors of a push, so they are collected here.
/** @type {AsyncLocalStorage<unknown[]>} */
const pushErrors = new AsyncLocalStorage();

class ReportingTransport extends JsonTransport {
  /** @override @type {JsonTransport["deserialize"]} */
  deserialize(stream) {
    return super.deserialize(stream).catch((error) => {
      pushErrors.getStore()?.push(`the message cannot be read as JSON: ${summary(error)}`);
      throw error;
    });
  }
}

/** @type {<T>(handler: MessageHandler<T>, options: CallbackOptions) => (headers: Headers, body: Buffer | null) => Promise<Response>} */
function pushHandler(handler, options) {
  /** @type {((request: Request) => Promise<Response>) | undefined} */
  let sdk;
  let lastSucceeded = false;
  return async (headers, body) => {
    if (!body) return failure(413, "the request is too large");
    const unsigned = signatureProblem(headers, body);
    if (unsigned) return failure(401, unsigned);
    try {
      const request = () => new Request("http://localhost", { method: "POST", headers, body: new Uint8Array(body) });
      const { queueName, consumerGroup } = await parseCallback(request());
      if ((/^preview__.+?__/.exec(queueName)?.[0] ?? "") !== prefix()) {
        return failure(421, `TERCET_PREVIEW is ${process.env.TERCET_PREVIEW ?? "not set"} here, so ${queueName} is for another deployment`);
      }
      const denied = lastSucceeded ? "" : await tokenProblem(queueName, consumerGroup);
      if (denied) return failure(500, denied);
      sdk ??= sdkHandler(withoutPrefix(handler), {
        ...options,
        retry: withoutPrefix((error, metadata) => {
          pushErrors.getStore()?.push(error);
          return options?.retry?.(error, metadata);
        }),
      });
      /** @type {unknown[]} */
      const errors = [];
      const response = await pushErrors.run(errors, sdk, request());
      lastSucceeded = response.ok && errors.length === 0;
      return errors.length ? withError(response, await describe(errors[0])) : response;
    } catch (error) {
      console.error(error);
      return failure(500, await describe(error));
    }
  };
}

// In development, the SDK warns here that the route needs a trigger in vercel.json. That would be wrong: Tercet reads
// tercet.triggers.json, and Vercel removes the public URL of a route with a trigger.
/** @type {<T>(handler: MessageHandler<T>, options: CallbackOptions) => (request: Request) => Promise<Response>} */
function sdkHandler(handler, options) {
  const client = new QueueClient({ ...connection(), transport: new ReportingTransport() });
  const { warn } = console;
  console.warn = () => {};
  try {
    return client.handleCallback(handler, options);
  } finally {
    console.warn = warn;
  }
}

// readBody returns null for a body that is too large.
/** @type {(stream: Chunks) => Promise<Buffer | null>} */
async function readBody(stream) {
  const chunks = [];
  let size = 0;
  for await (const chunk of stream) {
    size += chunk.length;
    if (size <= BODY_BYTES_MAX) chunks.push(chunk);
  }
  return size <= BODY_BYTES_MAX ? Buffer.concat(chunks) : null;
}

// signatureProblem verifies a Standard Webhooks signature, and returns "" for a valid one.
/** @type {(headers: Headers, body: Buffer) => string} */
function signatureProblem(headers, body) {
  const variable = !process.env.TERCET_WEBHOOK_SECRET && process.env.WEBHOOK_SECRET ? "WEBHOOK_SECRET" : "TERCET_WEBHOOK_SECRET";
  const secret = /^whsec_([\w+/=-]{32,})$/.exec(process.env[variable]?.trim() ?? "")?.[1];
  if (!secret) return "the application has no valid TERCET_WEBHOOK_SECRET, so it refuses every push";
  const time = headers.get("webhook-timestamp");
  const hmac = createHmac("sha256", Buffer.from(secret, "base64")).update(`${headers.get("webhook-id")}.${time}.`).update(body);
  const want = Buffer.from(`v1,${hmac.digest("base64")}`);
  const signatures = (headers.get("webhook-signature") ?? "").split(" ").map((text) => Buffer.from(text));
  if (!signatures.some((got) => got.length === want.length && timingSafeEqual(got, want))) {
    return `the push is not signed with the application's ${variable}`;
  }
  return Math.abs(Date.now() / 1000 - Number(time)) < 300 ? "" : "the push's timestamp is over 5 minutes from the application's clock";
}

// tokenProblem acknowledges no message, to test the token. A handler that cannot acknowledge would repeat its work on every retry.
/** @type {(topic: string, group: string) => Promise<string>} */
async function tokenProblem(topic, group) {
  const path = `/api/v3/topic/${encodeURIComponent(topic)}/consumer/${encodeURIComponent(group)}/acknowledge`;
  try {
    const response = await callTercet(path, JSON.stringify({ receiptHandles: ["none"] }));
    const text = await response.text();
    return response.status === 401 || response.status === 403 ? `TERCET_TOKEN: ${JSON.parse(text).error}` : "";
  } catch (error) {
    return `TERCET_URL: ${await describe(error)}`;
  }
}

/** @type {(status: number, error: string) => Response} */
function failure(status, error) {
  return withError(Response.json({ error }, { status }), error);
}

/** @type {(response: Response, error: string) => Response} */
function withError(response, error) {
  response.headers.set("Tercet-Error", encodeURIComponent(shorten(error, ERROR_BYTES_MAX)));
  return response;
}

// describe returns an error's message, its root cause and the application's first stack frame. A long part leaves room for the others.
/** @type {(error: unknown) => Promise<string>} */
async function describe(error) {
  let root = error;
  for (let depth = 0; depth < 10; depth++) root = Object(root).cause ?? Object(root).errors?.[0] ?? root;
  const frame = (await applicationFrame(error)) || (await applicationFrame(root));
  const place = frame && ` (at ${frame.length > 60 ? "…" : ""}${frame.slice(-60)})`;
  const message = summary(error);
  const room = ERROR_BYTES_MAX - Buffer.byteLength(place);
  const cause = root === error ? "" : shorten(`; cause: ${summary(root)}`, Math.max(room >> 1, room - Buffer.byteLength(message)));
  return shorten(message, room - Buffer.byteLength(cause)) + cause + place;
}

/** @type {(error: unknown) => string} */
function summary(error) {
  const { name = "Error", message } = Object(error);
  const text = typeof message === "string" ? `${name}: ${message}` : error;
  return (typeof text === "string" ? text : inspect(text)).replace(/\s+/g, " ");
}

/** @type {(text: string, bytes: number) => string} */
function shorten(text, bytes) {
  const encoded = Buffer.from(text);
  return encoded.length <= bytes ? encoded.toString() : encoded.toString("utf8", 0, bytes - 3).replace(/\uFFFD$/, "") + "…";
}

// applicationFrame returns the first file and line of a stack that is not in Node.js, a package or this file.
/** @type {(error: unknown) => Promise<string>} */
async function applicationFrame(error) {
  for (const text of String(Object(error).stack).split("\n")) {
    const [, path, row, column] = /^\s+at (?:async )?(?:.*? \()?(.+):(\d+):(\d+)\)?$/.exec(text) ?? [];
    if (!path || /^node:|node_modules[\\/]/.test(path)) continue;
    let url = URL.canParse(path) && path.includes("://") ? new URL(path) : pathToFileURL(path);
    let line = Number(row);
    const entry = (await sourceMap(url))?.findEntry(line - 1, Number(column) - 1);
    if (entry && "originalSource" in entry && entry.originalSource) {
      url = new URL(entry.originalSource.replace(/^\w+:\/\/\/?\[project\]/, "project:"), url);
      line = entry.originalLine + 1;
    }
    const file = url.protocol === "file:" ? relative(".", fileURLToPath(url)) : url.pathname.slice(1);
    if (!/node_modules|lib[\\/]tercet\.\w+$/.test(file)) return `${file}:${line}`;
  }
  return "";
}

/** @type {Map<string, Promise<SourceMap | null>>} */
const sourceMaps = new Map();

// sourceMap reads the map that a build leaves beside a file. Next.js does not apply it to an error's stack.
/** @type {(file: URL) => Promise<SourceMap | null>} */
function sourceMap(file) {
  const map =
    sourceMaps.get(file.href) ??
    readFile(/* turbopackIgnore: true */ new URL(`${file.href}.map`), "utf8")
      .then((text) => new SourceMap(JSON.parse(text)))
      .catch(() => null);
  if (process.env.NODE_ENV === "production") sourceMaps.set(file.href, map); // in development, the files change
  return map;
}
