// Decides whether a worker receives a group's messages ahead, and how many.

/** The buffer holds about as many messages as the handlers finish in this time. It grows only if a receive is quicker. */
const WINDOW_MS = 50;
/** A quick job ends within this time. */
const QUICK_MS = 25;
/** A buffered message is given back if it has no slot this long after its request. A cancel waits for that. */
export const BUFFERED_MAX_MS = 200;

export class Ahead {
  /** The node's last response has invited the worker to receive ahead. */
  invited = false;
  /** The messages that its receives in flight ask for. */
  requested = 0;
  private readonly option: boolean | undefined;
  private window = 0;
  private current = 0;
  private previous = 0;

  /** `option` is the worker's `receiveAhead`. */
  constructor(option: boolean | undefined) {
    if (option !== undefined && typeof option !== "boolean") throw new TypeError("receiveAhead must be true or false");
    this.option = option;
  }

  /** Counts a job that has just finished. */
  add(began: number): void {
    const now = performance.now();
    if (!(this.option ?? now - began <= QUICK_MS)) return;
    this.advance(now);
    this.current++;
  }

  /** Reports whether the group's messages may wait in the buffer now. */
  allowed(): boolean {
    return this.option ?? (this.invited && this.size() > 0);
  }

  /** Returns the size of the buffer: the jobs of this window or the last, whichever are more. */
  size(): number {
    this.advance(performance.now());
    return Math.max(this.current, this.previous);
  }

  private advance(now: number): void {
    const window = Math.floor(now / WINDOW_MS);
    if (window === this.window) return;
    this.previous = window === this.window + 1 ? this.current : 0;
    [this.window, this.current] = [window, 0];
  }
}
