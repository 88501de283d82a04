// Sends messages to Tercet. Written by `tercet init`.
import { createHash, randomUUID } from "node:crypto";
import { post, retry, topicPath } from "./client.js";

/**
 * @typedef {object} SendOptions
 * @property {string} [idempotencyKey] a later message with the same key is dropped
 * @property {number} [delaySeconds]
 * @property {number} [retentionSeconds] includes the delay; the topic's by default
 * @property {{ key: string; maxWaitSeconds?: number }} [debounce] replaces the delayed message with the same key
 * @property {Record<string, string>} [headers] such as Tercet-Key
 * @property {string} [deploymentId] pins the message to a deployment
 */

const RETRY_SECONDS = 15;

// send stores a payload as JSON, once, however many attempts that takes. A message that another region defers has no ID yet.
/** @type {(topic: string, payload: unknown, options?: SendOptions) => Promise<{ messageId: string | null }>} */
export async function send(topic, payload, options = {}) {
  const path = topicPath(topic);
  const body = JSON.stringify(payload);
  if (body === undefined) throw new TypeError("the payload cannot be written as JSON");
  const headers = {
    "Vqs-Idempotency-Key": options.idempotencyKey ?? `tercet-generated-${randomUUID()}`,
    "Vqs-Delay-Seconds": options.delaySeconds,
    "Vqs-Retention-Seconds": options.retentionSeconds,
    "Vqs-Deployment-Id": options.deploymentId,
    "Tercet-Debounce-Key": options.debounce && debounceKey(options.debounce.key),
    "Tercet-Debounce-Max-Wait-Seconds": options.debounce?.maxWaitSeconds,
    ...options.headers,
  };
  return retry(RETRY_SECONDS, (uncertain) => {
    // While no cell can have the generated key, any cell may take the message.
    const first = uncertain || options.idempotencyKey ? {} : { "Tercet-First-Attempt": true };
    return post({ path, body, headers: { ...headers, ...first } }, parseResult);
  });
}

/** @type {(body: Buffer) => { messageId: string | null }} */
function parseResult(body) {
  const { messageId = null, deferred } = JSON.parse(body.toString());
  if (!messageId && !deferred) throw new Error("the response has no message ID");
  return { messageId };
}

// debounceKey returns a key, or its hash if a header cannot hold it.
/** @type {(key: string) => string} */
function debounceKey(key) {
  if (typeof key !== "string" || !key) throw new TypeError("debounce.key must be a string that is not empty");
  const fits = Buffer.byteLength(key) <= 256 && !/^ | $|[^ -~\x80-\uffff]/.test(key);
  return fits ? key : createHash("sha256").update(key).digest("hex");
}
