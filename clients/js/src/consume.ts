// Runs one handler for a topic that is given by its name. `runWorker` runs several.
import { checkOptions } from "./handler.js";
import type { Context } from "./context.js";
import type { HandlerOptions, Retry } from "./handler.js";
import { fromJSON, toJSON } from "./payload.js";
import type { Metadata } from "./receive.js";
import { Scheduler } from "./scheduler.js";

export type { Retry };
export type Handler<T> = (payload: T, metadata: Metadata & { signal: AbortSignal }) => unknown;
export type ConsumeOptions = HandlerOptions & {
  /** Stops the worker. */
  signal?: AbortSignal;
  /** How long its handlers may then continue. */
  shutdownTimeoutSeconds?: number;
  /** As for `runWorker`. */
  receiveAhead?: boolean;
};

/** Runs until `options.signal` is aborted. It outlasts outages, and throws for a wrong token, name or setting. */
export async function consume<T>(
  topic: string,
  group: string,
  handler: (payload: T, context: Context) => unknown,
  options: ConsumeOptions = {},
): Promise<void> {
  const { concurrency = 1, shutdownTimeoutSeconds = 15, receiveAhead, signal } = options;
  if (!group || typeof handler !== "function") throw new TypeError("consume needs a topic, a group and a handler");
  checkOptions(options);
  const run = (body: Buffer, _: string, context: Context): unknown => handler(fromJSON(body) as T, context);
  const scheduler = new Scheduler([{ topic, group, options, run, encode: toJSON }], Math.floor(concurrency), receiveAhead);
  await scheduler.run(signal, shutdownTimeoutSeconds);
}
