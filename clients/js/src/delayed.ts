// Finds, cancels and reschedules a message by its ID.
import { post, TercetError } from "./client.js";
import type { ApiRequest } from "./client.js";
import { topicSegment } from "./config.js";
import { shared } from "./hooks.js";
import { sendLimit } from "./limit.js";
import type { Reply } from "./http.js";
import { delayOf } from "./outgoing.js";
import { retry, RETRY_SECONDS } from "./retry.js";

const STATES = ["delayed", "ready", "leased", "waiting", "parked", "acknowledged", "lost", "replaced"] as const;
const NOT_FOUND = ["message_not_found", "topic_not_found"];

export type Status = {
  /** "unknown" if the cluster no longer has the message, or cannot tell what the group did with it. */
  state: (typeof STATES)[number] | "unknown";
  deliveries: number;
  lastError?: string;
};

export async function status(topic: string, messageId: string, group: string): Promise<Status> {
  if (typeof group !== "string" || !group) throw new TypeError("status needs a message's ID and a group");
  const path = messagePath(topic, messageId);
  if (shared.capture) return shared.capture.status(topic, messageId);
  try {
    return await call({ method: "GET", path }, (body) => {
      const timeline = JSON.parse(body.toString());
      const { state, deliveries = 0, lastError } = timeline.groups.find((g: { group: string }) => g.group === group) ?? timeline;
      return { state: STATES.includes(state) ? state : "unknown", deliveries, ...(lastError && { lastError }) };
    });
  } catch (error) {
    if (error instanceof TercetError && NOT_FOUND.includes(error.code)) return { state: "unknown", deliveries: 0 };
    throw error;
  }
}

export async function cancel(topic: string, messageId: string): Promise<boolean> {
  const path = messagePath(topic, messageId);
  return shared.capture?.reschedule(topic, messageId) ?? changeDelayed({ method: "DELETE", path });
}

export async function reschedule(topic: string, messageId: string, when: number | Date): Promise<boolean> {
  const path = messagePath(topic, messageId);
  if (!Number.isFinite(when?.valueOf())) throw new TypeError("reschedule needs a number of seconds or a Date");
  const body = JSON.stringify({ delaySeconds: delayOf(typeof when === "number" ? { delaySeconds: when } : { deliverAt: when }) });
  return shared.capture?.reschedule(topic, messageId, when) ?? changeDelayed({ method: "PATCH", path, body });
}

async function changeDelayed(request: ApiRequest): Promise<boolean> {
  try {
    return await call(request, (_, reply) => {
      if (reply.status !== 204) throw new Error(`unexpected HTTP ${reply.status}`);
      return true;
    });
  } catch (error) {
    // After an unknown outcome, an earlier attempt may be the reason why the message is no longer delayed.
    if (error instanceof TercetError && error.outcome === "none" && [...NOT_FOUND, "conflict"].includes(error.code)) return false;
    throw error;
  }
}

function call<T>(request: ApiRequest, parse: (body: Buffer, reply: Reply) => T): Promise<T> {
  // After the copy of a reschedule, the first request could still arrive, and undo a later reschedule.
  const repeatable = request.method !== "PATCH";
  return retry(RETRY_SECONDS, (attempts) => sendLimit.run((since) => {
    const deadline = attempts.deadline(since);
    return post(repeatable ? { ...request, repeatable, deadline } : request, parse);
  }, attempts));
}

// An ID may come from the application's user, and ".." would turn a cancellation into the deletion of the topic.
function messagePath(topic: string, messageId: string): string {
  if (typeof messageId !== "string" || /^\.*$|\//.test(messageId)) throw new TypeError(`${JSON.stringify(messageId)} is not a message's ID`);
  return `/v1/topics/${topicSegment(topic)}/messages/${encodeURIComponent(messageId)}`;
}
