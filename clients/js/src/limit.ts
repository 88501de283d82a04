// Bounds the number of requests in flight, and so of connections. The others wait in order.
import { TercetError } from "./client.js";
import { NotSentError, RETRY_SECONDS } from "./retry.js";
import type { Attempts } from "./retry.js";

/** Gives a place to a request, unless that has given up. */
type Waiter = () => boolean;

export class Limit {
  private free: number;
  private arrivals: Waiter[] = [];
  private next: Waiter[] = []; // the earliest is last, because Array.shift is slow on a long array
  private respondedAt = 0;
  private failure = "";

  constructor(size: number) {
    this.free = size;
  }

  /**
   * The request is told since when it has waited behind failures alone. That time counts towards its deadline.
   * After `holdSeconds`, it gives up its place and keeps running.
   */
  async run<T>(request: (since: number) => Promise<T>, attempts?: Attempts, holdSeconds?: number): Promise<T> {
    const began = performance.now();
    if (this.free > 0) this.free--;
    else await this.wait(began, attempts?.end);
    let held = true;
    const release = (): void => {
      if (held) this.release();
      held = false;
    };
    const timer = holdSeconds === undefined ? undefined : setTimeout(release, holdSeconds * 1000);
    try {
      // With silent nodes, requests arrive faster than they time out, and the wait would grow without bound.
      const since = Math.max(began, this.respondedAt);
      if (performance.now() - since > RETRY_SECONDS * 1000) throw this.notSent();
      const result = await request(since);
      this.respondedAt = performance.now();
      return result;
    } catch (error) {
      if (error instanceof TercetError && !error.retryable) this.respondedAt = performance.now();
      this.failure = Object(error).message;
      throw error;
    } finally {
      clearTimeout(timer);
      release();
    }
  }

  /** A retry waits behind calls with later deadlines. It gives up at its own, unless one of them has got a response. */
  private wait(began: number, deadline: number | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      let waiting = true;
      const giveUp = (): void => {
        waiting = this.respondedAt > began;
        if (!waiting) reject(this.notSent());
      };
      const timer = deadline === undefined ? undefined : setTimeout(giveUp, Math.max(deadline - began, 0));
      this.arrivals.push(() => {
        clearTimeout(timer);
        resolve();
        return waiting;
      });
    });
  }

  private release(): void {
    for (;;) {
      if (this.next.length === 0) this.next = this.arrivals.splice(0).reverse();
      const waiter = this.next.pop();
      if (!waiter) return void this.free++;
      if (waiter()) return;
    }
  }

  private notSent(): NotSentError {
    return new NotSentError(this.failure || "no earlier request has got a response");
  }
}

// Separate limits keep a burst of sends from delaying a renewal. Polls count towards neither.
export const sendLimit: Limit = new Limit(32);
export const leaseLimit: Limit = new Limit(32);
