// Receives a batch of messages with a long poll. Written by `tercet init`.
import { post, topicPath } from "./client.js";

// Metadata has the fields of @vercel/queue's, so the same handler serves a pushed route.
/**
 * @typedef {object} Metadata
 * @property {string} messageId
 * @property {number} deliveryCount
 * @property {Date} createdAt
 * @property {Date} expiresAt
 * @property {string} topicName
 * @property {string} consumerGroup
 * @property {string} region
 */
/** @typedef {{ receipt: string; body: Buffer; metadata: Metadata }} Message */
/** @typedef {{ topic: string; name: string; leaseSeconds: number; deploymentId: string | undefined }} Group */

export const BATCH_MAX = 100;
const WAIT_SECONDS = 10;
const NEVER = "9999-12-31";

/** @type {(group: Group) => string} */
export function groupPath(group) {
  return `${topicPath(group.topic)}/consumer/${encodeURIComponent(group.name)}`;
}

/** @type {(group: Group, count: number, signal?: AbortSignal) => Promise<Message[]>} */
export function receive(group, count, signal) {
  const headers = {
    Accept: "application/vnd.tercet.batch",
    "Vqs-Max-Messages": Math.min(count, BATCH_MAX),
    "Vqs-Visibility-Timeout-Seconds": group.leaseSeconds,
    "Vqs-Deployment-Id": group.deploymentId,
    "Tercet-Wait-Seconds": WAIT_SECONDS,
  };
  return post({ path: groupPath(group), headers, timeoutSeconds: 2 * WAIT_SECONDS }, (body) => parseFrames(group, body), signal);
}

// A frame is its length, the length of its head, the head's "Name: value" lines, and the body.
/** @type {(group: Group, data: Buffer) => Message[]} */
function parseFrames(group, data) {
  const messages = [];
  while (data.length > 0) {
    const [frame, rest] = cut(data);
    const [lines, body] = cut(frame);
    const head = `\n${lines.toString("latin1")}`;
    const metadata = {
      messageId: header(head, "Vqs-Message-Id"),
      deliveryCount: Number(header(head, "Vqs-Delivery-Count")),
      createdAt: new Date(header(head, "Vqs-Timestamp")),
      expiresAt: new Date(header(head, "Vqs-Expires-At", NEVER)),
      topicName: group.topic,
      consumerGroup: group.name,
      region: "iad1",
    };
    messages.push({ receipt: header(head, "Vqs-Receipt-Handle"), body, metadata });
    data = rest;
  }
  return messages;
}

// cut reads a LEB128 length, and returns that many bytes and the rest.
/** @type {(data: Buffer) => [Buffer, Buffer]} */
function cut(data) {
  for (let at = 0, length = 0; at + length < data.length; ) {
    const byte = data.readUInt8(at);
    length += (byte & 127) * 128 ** at++;
    if (byte < 128 && at + length <= data.length) return [data.subarray(at, at + length), data.subarray(at + length)];
  }
  throw new Error("the response is not a batch of messages");
}

/** @type {(head: string, name: string, fallback?: string) => string} */
function header(head, name, fallback) {
  const label = `\n${name}: `;
  const at = head.indexOf(label);
  if (at >= 0) return head.slice(at + label.length, head.indexOf("\n", at + 1));
  if (fallback) return fallback;
  throw new Error(`the response has a message without ${name}`);
}
