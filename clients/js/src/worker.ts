// A worker process: its handlers, signals, health check and exit status.
import { once } from "node:events";
import { createServer } from "node:http";
import type { Server } from "node:http";
import { within } from "./handler.js";
import type { Handler } from "./handler.js";
import type { OutboxDatabase } from "./outbox-drivers.js";
import { Relay } from "./outbox-relay.js";
import { Scheduler } from "./scheduler.js";
import { checkFields } from "./topic.js";

export type WorkerOptions = {
  /** How many handlers run at once, of all types together. The default is 10. */
  concurrency?: number | undefined;
  /** Whether to receive messages before a slot is free. By default it does for quick jobs, in groups where that cannot matter. */
  receiveAhead?: boolean | undefined;
  /** How long handlers may continue after a stop. The default is 15, and the worker ends at most 9 s later, a relay 11 s. */
  shutdownTimeoutSeconds?: number | undefined;
  /** The port of an HTTP health check. */
  healthPort?: number | undefined;
  /** Makes the worker a relay for the outbox table in this database. It then needs no handler. */
  outbox?: OutboxDatabase | undefined;
  /** How long the relay waits after it has found no rows. The default is 0.05. */
  outboxIntervalSeconds?: number | undefined;
  /** Runs last, for up to 2 s: the place to flush traces. */
  onStop?: (() => unknown) | undefined;
  /** Stops the worker, in place of SIGTERM and SIGINT. `runWorker` then returns or throws, and the process goes on. */
  signal?: AbortSignal | undefined;
};

const OPTIONS = [
  "concurrency", "receiveAhead", "shutdownTimeoutSeconds", "healthPort", "outbox", "outboxIntervalSeconds",
  "onStop", "signal",
];

let ownsProcess = false;

/** Runs the handlers until SIGTERM or SIGINT, and then ends the process. */
export async function runWorker(handlers: readonly Handler[], options: WorkerOptions = {}): Promise<void> {
  if (options.signal) return serve(handlers, options);
  if (ownsProcess) throw new Error("runWorker is already running: pass all handlers to one call");
  ownsProcess = true;
  const stop = new AbortController();
  process.on("SIGINT", () => stop.abort());
  process.on("SIGTERM", () => stop.abort());
  try {
    await serve(handlers, { ...options, signal: stop.signal });
  } catch (error) {
    console.error("tercet: the worker has failed:", error);
    process.exit(1);
  }
  process.exit(0); // a database's connections or a stuck handler would keep it alive
}

async function serve(handlers: readonly Handler[], options: WorkerOptions): Promise<void> {
  const { concurrency = 10, shutdownTimeoutSeconds = 15, healthPort, outbox, outboxIntervalSeconds, onStop, signal } = options;
  const { receiveAhead } = options;
  checkFields("runWorker", options, OPTIONS);
  if (!Number.isInteger(concurrency) || concurrency < 1) throw new RangeError("concurrency must be a whole number of at least 1");
  if (!(shutdownTimeoutSeconds >= 0)) throw new RangeError("shutdownTimeoutSeconds must be at least 0");
  if (outboxIntervalSeconds !== undefined && !(outboxIntervalSeconds >= 0.001 && outboxIntervalSeconds <= 3600)) {
    throw new RangeError("outboxIntervalSeconds must be from 0.001 to 3600");
  }
  const relay = outbox === undefined ? undefined : new Relay(outbox, outboxIntervalSeconds);
  if (!relay || handlers?.length !== 0) checkHandlers(handlers);
  const scheduler = new Scheduler(handlers, concurrency, receiveAhead);
  scheduler.health.connected = handlers.length === 0; // without a handler, no poll would ever set it
  const server = healthPort === undefined ? undefined : await serveHealth(healthPort, scheduler, relay);
  const relayed = signal?.aborted ? undefined : relay?.run(scheduler.stopped);
  try {
    await scheduler.run(signal, shutdownTimeoutSeconds);
  } finally {
    server?.close();
    server?.closeAllConnections();
    if (relayed) await within(2, relayed);
    await within(2, Promise.resolve(onStop?.()));
  }
}

function checkHandlers(handlers: readonly Handler[]): void {
  if (!Array.isArray(handlers) || handlers.length === 0 || !handlers.every((handler) => handler?.run)) {
    throw new TypeError("runWorker needs an array of handlers, each from a topic's handler()");
  }
  const names = handlers.map(({ topic, group, options }) => `${topic} ${group} ${options.deploymentId}`);
  const repeated = handlers.find((_, i) => names.indexOf(names[i] as string) < i);
  if (repeated) throw new Error(`group ${repeated.group} of topic ${repeated.topic} has two handlers; give each its own group`);
}

// An outage of the cluster does not fail the check, because restarting the worker would not help.
async function serveHealth(port: number, scheduler: Scheduler, relay: Relay | undefined): Promise<Server> {
  const server = createServer((_, response) => {
    const health = scheduler.report();
    response.writeHead(health.status === "ok" ? 200 : 503, { "content-type": "application/json" });
    response.end(JSON.stringify({ ...health, outbox: relay?.health() }));
  });
  await once(server.listen({ port }), "listening");
  return server;
}
