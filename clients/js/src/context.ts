// What a handler and its hook know of a delivery.
import type { Metadata } from "./receive.js";

export type Context = Metadata & {
  /** The headers that the message was sent with. Their names are in lower case. */
  headers: Record<string, string>;
  /** The message key. */
  key: string | undefined;
  /** For a schedule's message, the time at which it was due. */
  dueAt: Date | undefined;
  /**
   * Aborted at the time limit, when a worker loses the lease, and when a stopping worker cannot wait any longer.
   * If the message is cancelled, its reason has the name "CancelledError".
   */
  signal: AbortSignal;
};
