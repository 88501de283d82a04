// The requests that acknowledge, extend and release leases.
import { post } from "./client.js";
import type { ApiRequest, TercetError } from "./client.js";
import { shorten } from "./describe.js";
import type { Reply } from "./http.js";
import { leaseLimit } from "./limit.js";
import { groupPath } from "./receive.js";
import type { Group, Message } from "./receive.js";
import { retry } from "./retry.js";
import type { Snooze } from "./snooze.js";

export type Failure = { receiptHandle: string; code: string; error: string };
/**
 * Why a delivery has failed. With `final`, the message becomes a dead letter if its group keeps them.
 * With `interrupted`, the worker's stop has ended it, which the cluster forgives a few times.
 */
export type Release = { reason: string; final?: boolean; interrupted?: boolean };
type Fields = Partial<Release> & { visibilityTimeoutSeconds?: number; release?: boolean; snooze?: "1" | "key"; unstarted?: boolean };
export type Leased = Omit<Message, "body">;
/** How the requests travel. It is asked before each attempt. */
export type Route = () => Pick<ApiRequest, "exchange" | "nodes">;

/**
 * Changes up to 100 leases, and returns those that failed. It keeps trying for the length of a lease, and leaves a
 * silent node early enough to reach another.
 */
export async function change(route: Route, group: Group, action: string, messages: Leased[], given: Fields = {}): Promise<Failure[]> {
  const { final, snooze, interrupted, unstarted, ...fields } = given;
  const headers = {
    "Tercet-Reject": final ? 1 : undefined,
    "Tercet-Snooze": snooze,
    "Tercet-Interrupted": interrupted ? 1 : undefined,
    "Tercet-Unstarted": unstarted ? 1 : undefined,
  };
  const receiptHandles = messages.map(({ receipt }) => receipt);
  const body = JSON.stringify({ receiptHandles, ...fields });
  try {
    return await retry(group.leaseSeconds, () => {
      const timeoutSeconds = Math.min(5, group.leaseSeconds / 3);
      const request = { path: `${groupPath(group)}/${action}`, headers, body, timeoutSeconds, repeatable: true, ...route() };
      const attempt = (): Promise<Failure[]> => post(request, failuresOf);
      // A blocked event loop frees no connection, and a pushed route's response waits for its request.
      return request.exchange || request.nodes ? attempt() : leaseLimit.run(attempt);
    });
  } catch (error) {
    const code = Object(error).code === "unsupported" ? "unsupported" : "";
    return receiptHandles.map((receiptHandle) => ({ receiptHandle, code, error: Object(error).message }));
  }
}

let lastWarning: unknown;

function failuresOf(body: Buffer, { headers }: Reply): Failure[] {
  const warning = headers["tercet-warning"];
  if (warning && warning !== lastWarning) console.warn(`tercet: ${(lastWarning = warning)}`);
  return JSON.parse(body.toString()).failed.slice();
}

/** Hides a message for some seconds, or until just before it expires. With `release`, it also ends the lease. */
export async function extend(route: Route, group: Group, message: Leased, seconds: number, release?: Release): Promise<Failure | undefined> {
  const ending = release && { release: true, ...release };
  const [failure] = await change(route, group, "extend", [message], { visibilityTimeoutSeconds: seconds, ...ending });
  const left = Math.floor((message.metadata.expiresAt.getTime() - Date.now()) / 1000) - 1;
  return failure?.code === "extend_past_expiry" && left > 0 && left < seconds ? extend(route, group, message, left, release) : failure;
}

/** Ends a lease without using up a delivery. Where that is refused, as by the gateway, the delivery fails with the same delay. */
export async function snooze(route: Route, group: Group, message: Leased, wanted: Snooze): Promise<Failure | undefined> {
  const { seconds } = wanted;
  const fields: Fields = { visibilityTimeoutSeconds: seconds, release: true, snooze: wanted.key ? "key" : "1" };
  const [failure] = await change(route, group, "extend", [message], { ...fields, ...(wanted.reason && { reason: shorten(wanted.reason, 1024) }) });
  if (failure?.code !== "unsupported") return failure;
  const reason = `snoozed for ${seconds} s, which counts as a failure: ${failure.error}`;
  console.warn(`tercet: message ${message.metadata.messageId} ${reason}`);
  return extend(route, group, message, seconds, { reason });
}

const LEASE_ENDED: unknown[] = ["message_not_found", "not_in_flight", "lease_expired", "not_holder"];

/**
 * Gives back a message that no handler has seen, and reports whether its lease has ended. The gateway has no handoffs.
 * Unlike a release, a handoff does not count towards the group's maxDeliveries. Unlike a snooze, one with a delay
 * leaves a suspect marked.
 */
export function handOff(group: Group, receipt: string, afterSeconds: number): Promise<boolean> {
  const request = handOffRequest(groupPath(group), receipt, afterSeconds);
  const attempt = (): Promise<boolean> =>
    post(request, () => true).catch((error) => (error.code === "unsupported" ? false : Promise.reject(error)));
  // After an unknown outcome, any refusal can mean that an earlier attempt has ended the lease.
  const hasEnded = ({ retryable, outcome, code }: TercetError): boolean =>
    LEASE_ENDED.includes(code) || (!retryable && outcome === "unknown");
  return retry(group.leaseSeconds, () => leaseLimit.run(attempt)).catch(hasEnded);
}

export function handOffRequest(path: string, receipt: string, afterSeconds: number = 0): ApiRequest {
  return {
    method: "PATCH",
    path: `${path}/lease/${encodeURIComponent(receipt)}`,
    headers: { "Vqs-Experimental-Handoff": 1, ...(afterSeconds > 0 && { "Tercet-Snooze": 1 }) },
    body: JSON.stringify({ visibilityTimeoutSeconds: afterSeconds, release: true }),
    repeatable: true,
  };
}
