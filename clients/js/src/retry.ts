// The retry loop of every call: sends, the push helper's requests, and the changes of leases and delayed messages.
import { backOff, TercetError } from "./client.js";

/** How long a call of the application keeps trying. */
export const RETRY_SECONDS = 15;

/** A request has waited for as long as its call may take, and all requests before it have failed. */
export class NotSentError extends TercetError {
  override outcome = "none";
}

/** What the attempts of one call share. */
export class Attempts {
  /** Set once an attempt may have had an effect. */
  uncertain = false;
  /** The deadline, once it is set. */
  end: number | undefined;
  private readonly seconds: number;

  constructor(seconds: number) {
    this.seconds = seconds;
  }

  /** Returns the time at which the retries end. The first use sets it, so it can exclude a wait for a connection. */
  deadline(since: number = performance.now()): number {
    this.end ??= since + this.seconds * 1000;
    return this.end;
  }
}

/** Repeats an attempt for some seconds, while its errors are TercetErrors for which `again` holds. */
export async function retry<T>(
  seconds: number,
  attempt: (attempts: Attempts) => Promise<T>,
  again: (error: TercetError) => boolean = (error) => error.retryable,
): Promise<T> {
  const attempts = new Attempts(seconds);
  const began = performance.now();
  let last: TercetError | undefined;
  for (let failures = 0; ; failures++) {
    try {
      return await attempt(attempts);
    } catch (error) {
      if (!(error instanceof TercetError)) throw error;
      if (error instanceof NotSentError) throw last ?? error;
      last = error;
      if (attempts.uncertain) error.outcome = "unknown";
      attempts.uncertain = error.outcome === "unknown";
      if (!again(error) || performance.now() >= attempts.deadline(began)) throw error;
    }
    await backOff(failures);
  }
}
