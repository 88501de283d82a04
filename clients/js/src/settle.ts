// The requests that acknowledge, extend and release leases.
import { post, retry } from "./client.js";
import type { Request } from "./client.js";
import { leaseLimit } from "./limit.js";
import { groupPath } from "./receive.js";
import type { Group, Message } from "./receive.js";

export type Failure = { receiptHandle: string; code: string; error: string };
/** Why a delivery has failed. With `final`, the message becomes a dead letter if its group keeps them. */
export type Release = { reason: string; final?: boolean };
type Fields = Partial<Release> & { visibilityTimeoutSeconds?: number; release?: boolean };
export type Leased = Omit<Message, "body">;
/** How the requests travel. It is asked before each attempt. */
export type Route = () => Pick<Request, "exchange" | "nodes">;

/**
 * Changes up to 100 leases, and returns those that failed. It keeps trying for the length of a lease, and leaves a
 * silent node early enough to reach another.
 */
export async function change(route: Route, group: Group, action: string, messages: Leased[], given: Fields = {}): Promise<Failure[]> {
  const { final, ...fields } = given;
  const headers = final ? { "Tercet-Reject": 1 } : {};
  const receiptHandles = messages.map(({ receipt }) => receipt);
  const body = JSON.stringify({ receiptHandles, ...fields });
  try {
    return await retry(group.leaseSeconds, () => {
      const request = { path: `${groupPath(group)}/${action}`, headers, body, timeoutSeconds: Math.min(5, group.leaseSeconds / 3), ...route() };
      const attempt = (): Promise<Failure[]> => post(request, (reply) => JSON.parse(reply.toString()).failed.slice());
      return request.exchange ? attempt() : leaseLimit.run(attempt); // a blocked event loop frees no connection
    });
  } catch (error) {
    return receiptHandles.map((receiptHandle) => ({ receiptHandle, code: "", error: Object(error).message }));
  }
}

/** Hides a message for some seconds, or until just before it expires. With `release`, it also ends the lease. */
export async function extend(route: Route, group: Group, message: Leased, seconds: number, release?: Release): Promise<Failure | undefined> {
  const ending = release && { release: true, ...release };
  const [failure] = await change(route, group, "extend", [message], { visibilityTimeoutSeconds: seconds, ...ending });
  const left = Math.floor((message.metadata.expiresAt.getTime() - Date.now()) / 1000) - 1;
  return failure?.code === "extend_past_expiry" && left > 0 && left < seconds ? extend(route, group, message, left, release) : failure;
}

/** Gives back a message that no handler has seen. A handoff does not count towards the group's maxDeliveries. */
export async function handOff(route: Route, group: Group, message: Leased): Promise<Failure | undefined> {
  const request = {
    method: "PATCH",
    path: `${groupPath(group)}/lease/${encodeURIComponent(message.receipt)}`,
    headers: { "Vqs-Experimental-Handoff": 1 },
    body: JSON.stringify({ visibilityTimeoutSeconds: 0, release: true }),
  };
  const attempt = (): Promise<boolean> =>
    post(request, () => true).catch((error) => (error.code === "unsupported" ? false : Promise.reject(error)));
  const done = await retry(group.leaseSeconds, () => leaseLimit.run(attempt)).catch(() => false);
  return done ? undefined : extend(route, group, message, 0, { reason: "" }); // the gateway has no handoffs
}
