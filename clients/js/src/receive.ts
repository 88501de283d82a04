// Receives a batch of messages.
import { hostname } from "node:os";
import { poll, topicPath } from "./client.js";
import type { Parse } from "./client.js";
import { BATCH_MAX, BATCH_TYPE, field, readFrames } from "./frames.js";
import { CAN_HALF_CLOSE } from "./http.js";
import { SUSPECT_FROM } from "./suspects.js";

/** The fields of @vercel/queue's metadata, so that the same handler serves a worker and a pushed route. */
export type Metadata = {
  messageId: string;
  deliveryCount: number;
  createdAt: Date;
  expiresAt: Date;
  topicName: string;
  consumerGroup: string;
  region: string;
};
export type Message = { receipt: string; body: Buffer; metadata: Metadata };
export type Delivery = Message & { head: string; handoffs: number; expiredLeases: number; suspect: boolean };
export type Group = {
  topic: string;
  name: string;
  leaseSeconds: number;
  deploymentId: string | undefined;
  start?: string | undefined;
  /** The worker's other groups that the cluster creates together with this one, separated by commas. */
  beside?: string | undefined;
};

export const WAIT_SECONDS = CAN_HALF_CLOSE ? 10 : 2;
const NEVER = "9999-12-31";

let workerName: string | undefined;

export function groupPath(group: Group): string {
  return `${topicPath(group.topic)}/consumer/${encodeURIComponent(group.name)}`;
}

export type Poll = {
  count: number;
  /** Above 0, it is a long poll. */
  waitSeconds: number;
  /** Takes only messages that may wait in a buffer. */
  ahead: boolean;
  /** Ends the poll. It still returns the messages that were on their way. */
  stop: AbortSignal;
  /** Gets each poll that is left at a silent or unready node. */
  onLeft: (received: Promise<Received>) => void;
};
/** With `moreAhead`, the group has more messages, which the worker may receive ahead. */
export type Received = { messages: Delivery[]; moreAhead: boolean };

export function receive(group: Group, { count, waitSeconds, ahead, stop, onLeft }: Poll): Promise<Received> {
  const headers = {
    Accept: BATCH_TYPE,
    "Tercet-Worker": (workerName ??= `${hostname().replace(/[^\w.-]/g, "-").slice(0, 80)}/${process.pid}`),
    "Tercet-Worker-Groups": group.beside,
    "Tercet-Confirms-Suspects": 1,
    "Tercet-Receive-Ahead": ahead ? 1 : undefined,
    "Vqs-Max-Messages": Math.min(count, BATCH_MAX),
    "Vqs-Visibility-Timeout-Seconds": group.leaseSeconds,
    "Vqs-Deployment-Id": group.deploymentId,
    "Tercet-Wait-Seconds": waitSeconds,
    "Vqs-Cursor-Fallback": group.start && (group.start === "end" ? "latest" : "earliest"),
  };
  const request = { path: groupPath(group), headers, timeoutSeconds: waitSeconds + 10, stop };
  const parse: Parse<Received> = (data, reply) => ({
    messages: readFrames(data, (head, body) => toDelivery(group, head, body)),
    moreAhead: reply.headers["tercet-receive-ahead"] === "1",
  });
  return poll(request, parse, onLeft);
}

function toDelivery(group: Group, head: string, body: Buffer): Delivery {
  // A delivery that a worker has handed back was no attempt, so an application's limit on attempts must not count it.
  const handoffs = Number(field(head, "Vqs-Experimental-Handoff-Count: ") ?? 0);
  const metadata = {
    messageId: required(head, "Vqs-Message-Id: "),
    deliveryCount: Math.max(Number(required(head, "Vqs-Delivery-Count: ")) - handoffs, 1),
    createdAt: new Date(required(head, "Vqs-Timestamp: ")),
    expiresAt: new Date(field(head, "Vqs-Expires-At: ") ?? NEVER),
    topicName: group.topic,
    consumerGroup: group.name,
    region: "iad1",
  };
  const suspect = field(head, "Tercet-Run-Alone: ") !== undefined;
  // Feature level 10 has no count.
  const expiredLeases = Number(field(head, "Tercet-Expired-Leases: ") ?? (suspect ? SUSPECT_FROM : 0));
  return { receipt: required(head, "Vqs-Receipt-Handle: "), body, metadata, head, handoffs, expiredLeases, suspect };
}

function required(head: string, label: string): string {
  const value = field(head, label);
  if (value === undefined) throw new Error(`the response has a message without ${label.slice(0, -2)}`);
  return value;
}
