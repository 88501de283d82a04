// Sends messages with the options, results and errors of @vercel/queue.
import { randomUUID } from "node:crypto";
import { JsonTransport } from "@vercel/queue";
import type { BatchSendMessage, BatchSendOptions, BatchSendResult, SendOptions, SendResult } from "@vercel/queue";
import { previewPrefix } from "./config.js";
import { BATCH_MAX } from "./frames.js";
import { aroundSend, shared } from "./hooks.js";
import { delayOf, headerKey } from "./outgoing.js";
import { toJSON } from "./payload.js";
import { withRetention } from "./push-retention.js";
import { callTercet, failoverKey, pinnedDeployment, pollingClient } from "./push-transport.js";

type Extensions = { debounce?: { key: string; maxWaitSeconds?: number }; deliverAt?: Date };

const BEYOND_LATIN1 = /[\u0100-\uffff]/; // the SDK throws on these characters in a key

export async function send<T>(topic: string, payload: T, options: SendOptions & Extensions = {}): Promise<SendResult<T>> {
  return aroundSend(topic, async (withHeaders) => {
    if (shared.capture) return { messageId: shared.capture.send(topic, toJSON(payload), withHeaders(options)) };
    const name = previewPrefix() + topic;
    return pollingClient().send(name, payload, await withRetention(name, withUTF8(translate(withHeaders(options)))));
  });
}

/** Sends any number of messages, in order. After a failure that a retry could repair, the later ones are not sent. */
export async function sendBatch<T>(
  topic: string,
  messages: readonly (BatchSendMessage<T> & Extensions)[],
  options?: BatchSendOptions,
): Promise<BatchSendResult[]> {
  return aroundSend(topic, async (withHeaders): Promise<BatchSendResult[]> => {
    const { capture } = shared;
    if (capture) return messages.map((m) => ({ status: "sent", messageId: capture.send(topic, toJSON(m.payload), withHeaders(m)) }));
    const name = previewPrefix() + topic;
    const all = await Promise.all(messages.map((message) => withRetention(name, translate(withHeaders(message)))));
    const needsUTF8 = all.map(partHead).some((head) => BEYOND_LATIN1.test(head));
    const request = (batch: typeof all): Promise<BatchSendResult[]> =>
      needsUTF8 ? sendUTF8Batch(name, batch) : pollingClient().sendBatch(name, batch, options);
    const failed = (batch: typeof all, statusCode: number, error: string): BatchSendResult[] =>
      batch.map(() => ({ status: "failed", statusCode, error, retryable: true }));

    // Only the first request may throw: after it, the caller needs the results of the stored messages.
    const results = await request(all.slice(0, BATCH_MAX));
    while (results.length < all.length) {
      if (results.slice(-BATCH_MAX).some((result) => result.status === "failed" && result.retryable)) {
        return results.concat(failed(all.slice(results.length), 429, "not sent, because an earlier message failed"));
      }
      const batch = all.slice(results.length, results.length + BATCH_MAX);
      const statusOf = (error: Error): number => (error.name === "TooManyRequestsError" ? 429 : 500);
      results.push(...(await request(batch).catch((error) => failed(batch, statusOf(error), error.message))));
    }
    return results;
  });
}

/** Expresses Tercet's options in those of the SDK. */
function translate<T extends SendOptions & Extensions>(options: T): T {
  const headers = { ...options.headers };
  if (options.debounce !== undefined) {
    const { key, maxWaitSeconds } = options.debounce;
    headers["Tercet-Debounce-Key"] = headerKey("debounce.key", key);
    if (maxWaitSeconds !== undefined) headers["Tercet-Debounce-Max-Wait-Seconds"] = String(maxWaitSeconds);
  }
  return { ...options, headers, delaySeconds: delayOf(options), idempotencyKey: options.idempotencyKey || failoverKey() };
}

/** Spells keys as their UTF-8 bytes, which the SDK's send passes on. They then equal the keys of other clients. */
function withUTF8(options: SendOptions): SendOptions {
  const encode = (fields: object) =>
    Object.fromEntries(Object.entries(fields).map(([name, value]) => {
      return [name, typeof value === "string" && BEYOND_LATIN1.test(value) ? Buffer.from(value).toString("latin1") : value];
    }));
  return { ...encode(options), headers: encode(options.headers ?? {}) };
}

/** Stands in for the SDK's sendBatch, which would encode those bytes a second time. */
async function sendUTF8Batch(topic: string, messages: BatchSendMessage<unknown>[]): Promise<BatchSendResult[]> {
  const boundary = randomUUID();
  const parts = messages.map((message) => `--${boundary}\r\n${partHead(message)}\r\n${new JsonTransport().serialize(message.payload)}\r\n`);
  const headers = { "content-type": `multipart/mixed; boundary=${boundary}` };
  const response = await callTercet(`/api/v3/topic/${encodeURIComponent(topic)}/batch`, `${parts.join("")}--${boundary}--`, headers);
  const text = await response.text();
  if (!response.ok) throw new Error(`cannot send the batch: HTTP ${response.status}: ${text}`);
  return JSON.parse(text).results;
}

function partHead(message: BatchSendMessage<unknown>): string {
  const lines = Object.entries({
    "Content-Type": "application/json",
    "Vqs-Deployment-Id": pinnedDeployment(),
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
