// Builds each message once, in its caller's context: with its entry point's defaults, its hook's headers and an
// idempotency key. Batches, retries, the outbox and the SDK of pushed routes only carry the result.
import { around, shared } from "./hooks.js";
import { prepare } from "./outgoing.js";
import type { Outgoing, SendOptions } from "./outgoing.js";

/** What an entry point adds to its messages. */
export type Defaults = {
  deploymentId?: () => string | undefined;
};

export class Builder {
  readonly topic: string;
  /** The send hook adds to these. */
  readonly headers: Record<string, string> | undefined;
  private readonly defaults: Defaults;

  constructor(topic: string, defaults: Defaults, headers?: Record<string, string>) {
    this.topic = topic;
    this.defaults = defaults;
    this.headers = headers;
  }

  options<O extends SendOptions>(given: O): O {
    const deploymentId = this.defaults.deploymentId?.();
    const pinned = deploymentId ? { deploymentId, ...given } : given;
    return this.headers ? { ...pinned, headers: { ...this.headers, ...pinned.headers } } : pinned;
  }

  build(body: string, given: SendOptions): Outgoing {
    return prepare(body, this.options(given));
  }

  /** In a unit test that captures sends, this collects the message and returns its ID. */
  capture(body: string, given: SendOptions): string | undefined {
    return shared.capture?.send(this.topic, body, this.options(given));
  }
}

/** Runs a call that sends messages, inside the send hook. */
export function building<T>(topic: string, defaults: Defaults, send: (builder: Builder) => Promise<T>): Promise<T> {
  if (!shared.hooks.send) return send(new Builder(topic, defaults));
  const call = { topic, headers: {} };
  return around(shared.hooks.send, call, () => send(new Builder(topic, defaults, call.headers)));
}
