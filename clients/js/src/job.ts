// Runs a handler for one leased message, and decides how the lease ends.
import { randomInt } from "node:crypto";
import { Interruption, wasCancelled } from "./cancelled.js";
import { describe } from "./describe.js";
import { isFinal } from "./final.js";
import { field, storedHeaders } from "./frames.js";
import { invoke } from "./handler.js";
import type { Handler, Retry } from "./handler.js";
import type { Lease } from "./lease.js";
import type { Delivery } from "./receive.js";
import { isSnooze } from "./snooze.js";

/** Returns the function that ends the lease. It never rejects. */
export async function runJob(
  handler: Handler,
  message: Delivery,
  lease: Lease,
  onStuck: (ended: Promise<unknown>) => void,
): Promise<() => Promise<void>> {
  const { metadata, head, body } = message;
  const { cancel } = lease;
  try {
    const call = { metadata, headers: storedHeaders(head), cancel, timeoutSeconds: handler.options.timeoutSeconds, onStuck };
    await invoke(call, (context) => handler.run(body, field(head, "Content-Type: ") ?? "", context));
  } catch (error) {
    if (wasCancelled(cancel.signal)) return () => lease.release(0, ""); // this frees its key, and retries nothing
    if (isSnooze(error)) return () => lease.snooze(error);
    if (cancel.signal.reason instanceof Interruption && !isFinal(error)) {
      console.warn(`tercet: the stop has interrupted message ${metadata.messageId}`);
      return () => lease.interrupt(cancel.signal.reason.message);
    }
    console.error(`tercet: delivery ${metadata.deliveryCount} of message ${metadata.messageId} failed:`, error);
    const interrupted = cancel.signal.aborted && cancel.signal.reason.name !== "TimeoutError";
    const retry = interrupted ? { afterSeconds: 0 } : chooseRetry(handler, message, error);
    if ("afterSeconds" in retry) return () => lease.release(Math.ceil(retry.afterSeconds), describe(error), isFinal(error));
  }
  return () => lease.acknowledge();
}

function chooseRetry({ options }: Handler, message: Delivery, error: unknown): Retry {
  try {
    const { acknowledge, afterSeconds } = Object(isFinal(error) ? undefined : options.retry?.(error, message.metadata));
    if (acknowledge === true) return { acknowledge };
    if (afterSeconds >= 0) return { afterSeconds };
  } catch (failure) {
    console.error("tercet: the retry function failed:", failure);
  }
  return { afterSeconds: backoffSeconds(message) };
}

/**
 * By default, the delay starts at a second and doubles up to five minutes. It is shortened at random by up to a quarter, so that
 * messages that fail together do not return together. A redrive starts it again.
 */
export function backoffSeconds({ metadata, head }: Delivery): number {
  const attempt = Number(field(head, "Tercet-Attempt: ") ?? metadata.deliveryCount);
  const seconds = Math.min(2 ** (attempt - 1), 300);
  return seconds - randomInt((seconds >> 2) + 1);
}
