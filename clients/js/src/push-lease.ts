// Keeps a long job's result when a proxy gives up on the push.
//
// Tercet takes a proxy's timeout for a failure unless the handler has extended its lease, which @vercel/queue may not
// do for a minute. After that timeout no response reaches Tercet, so the handler has to report a failure itself.
import { pushNodes } from "./push-transport.js";
import type { Group } from "./receive.js";
import { extend } from "./settle.js";
import type { Leased, Release, Route } from "./settle.js";

/** A handler that runs for longer than this may be cut off. */
const MOMENT_MS = 1000;
/** The limit for a lease, and for a release that records its cause. */
const LEASE_SECONDS_MAX = 3600;
/** The response waits for these requests, so they are retried only briefly. */
const BRIEF_RETRY_SECONDS = 6;

const route: Route = () => ({ nodes: pushNodes() });

export class PushLease {
  private readonly began = performance.now();
  private readonly push: Headers;
  private readonly message: Leased;
  private readonly group: Group;

  constructor(push: Headers, message: Leased) {
    const { topicName, consumerGroup } = message.metadata;
    this.push = push;
    this.message = message;
    this.group = { topic: topicName, name: consumerGroup, leaseSeconds: BRIEF_RETRY_SECONDS, deploymentId: undefined };
  }

  async during(run: () => unknown): Promise<void> {
    // Both times are from the node's clock. A push without a deadline has no body, and its receive has taken the lease.
    const seconds = Date.parse(this.push.get("ce-vqsvisibilitydeadline") ?? "") / 1000 - Number(this.push.get("webhook-timestamp"));
    let extending: Promise<unknown> | undefined;
    const timer = setTimeout(() => {
      // Tercet may not notice a change of less than five seconds.
      if (seconds > 0) extending = extend(route, this.group, this.message, Math.min(Math.ceil(seconds) + 10, LEASE_SECONDS_MAX));
    }, MOMENT_MS);
    try {
      await run();
    } finally {
      clearTimeout(timer);
      await extending; // otherwise it could overwrite the delay of a retry
    }
  }

  /** Releases the message, by default with the subscription's delay, unless the response can be trusted to arrive. */
  async reportFailure(release: Release, afterSeconds = Number(this.push.get("tercet-retry-after-seconds") ?? NaN)): Promise<void> {
    if (performance.now() - this.began < MOMENT_MS || !(afterSeconds <= (release.final ? Infinity : LEASE_SECONDS_MAX))) return;
    await extend(route, this.group, this.message, Math.ceil(afterSeconds), release);
  }
}
