// Decides how long a worker stops receiving, so that its running jobs end and a message can run alone.
//
// Each wait in vain doubles the next, which therefore outlasts those jobs in the end. A rest follows it, so that the
// worker receives for most of the time.

const FIRST_WAIT_SECONDS_MAX = 60;
/** How many times longer than a wait in vain the worker then receives as usual. */
const REST_FACTOR = 3;

/** This is also the delay of a message that is handed back because it cannot run alone yet. */
export function firstWaitSeconds(leaseSeconds: number): number {
  return Math.min(leaseSeconds, FIRST_WAIT_SECONDS_MAX);
}

export class Patience {
  /** It is 0 unless the last wait was in vain. */
  private nextSeconds = 0;
  private restUntil = 0;

  /** Returns the seconds of a wait that begins now, or 0 if none may. Without a running job it need not rest. */
  limit(leaseSeconds: number, jobsRun: boolean): number {
    if (jobsRun && performance.now() < this.restUntil) return 0;
    return Math.max(firstWaitSeconds(leaseSeconds), this.nextSeconds);
  }

  waitedInVain(seconds: number): void {
    this.nextSeconds = 2 * seconds;
    this.restUntil = performance.now() + REST_FACTOR * seconds * 1000;
  }

  succeeded(): void {
    this.nextSeconds = this.restUntil = 0;
  }
}
