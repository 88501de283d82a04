// Calls a handler, inside its hook and its time limit. Workers, pushed routes and unit tests share this.
import type { Context } from "./context.js";
import { around, shared } from "./hooks.js";
import type { Metadata } from "./receive.js";

export type Retry = { afterSeconds: number } | { acknowledge: true };

export type HandlerOptions = {
  /** The time limit, after which the signal is aborted and the delivery has failed. */
  timeoutSeconds?: number;
  /** How many calls of this handler run at once. */
  concurrency?: number;
  /** The lease: how long a message stays hidden after its worker has crashed. */
  visibilityTimeoutSeconds?: number;
  /** Overrides the backoff. It is not called for a `FinalError` or a `Snooze`. */
  retry?: (error: unknown, metadata: Metadata) => Retry | void;
  /** Receives only this deployment's messages. */
  deploymentId?: string;
  /** Where a worker's new group begins. Without it, the worker creates no undeclared group that would run finished jobs again. */
  start?: "beginning" | "end";
};

/** A consumer group's handler. Pass it to `runWorker`, `handleCallback` or `runHandler`. */
export type Handler<Input = never> = {
  readonly topic: string;
  readonly group: string;
  readonly options: HandlerOptions;
  readonly encode: (payload: Input) => string | Promise<string>;
  readonly run: (body: Buffer, contentType: string, context: Context) => unknown;
};

export type Call = {
  metadata: Metadata;
  headers: Record<string, string>;
  cancel: AbortController;
  timeoutSeconds: number | undefined;
  /** Called if the handler ignores its time limit, with the promise of its end. */
  onStuck?: (ended: Promise<unknown>) => void;
};

/** How long a handler has to end after its time limit, before it counts as stuck. */
const CANCEL_SECONDS = 5;

// Node.js creates a signal on first use, which is slow. So is a getter of each context's own, hence this shared one.
const CANCEL = Symbol("cancel");
const SIGNAL = {
  enumerable: true,
  configurable: true,
  get(this: { [CANCEL]: AbortController }): AbortSignal {
    return this[CANCEL].signal;
  },
};

export function checkOptions({ concurrency = 1, visibilityTimeoutSeconds = 1, timeoutSeconds = 1, start = "end" }: HandlerOptions): void {
  if (!(concurrency >= 1 && visibilityTimeoutSeconds >= 1)) {
    throw new RangeError("concurrency and visibilityTimeoutSeconds must be at least 1");
  }
  if (!(timeoutSeconds > 0)) throw new RangeError("timeoutSeconds must be above 0");
  if (start !== "beginning" && start !== "end") throw new TypeError('start must be "beginning" or "end"');
}

export function invoke(call: Call, handle: (context: Context) => unknown): unknown {
  const { metadata, headers, cancel, timeoutSeconds } = call;
  const due = headers["tercet-schedule-due"];
  const key = headers["tercet-key"] ?? headers["vqs-experimental-concurrency-key"];
  const fields = Object.assign({ headers, key, dueAt: due === undefined ? undefined : new Date(due), [CANCEL]: cancel }, metadata);
  const context = Object.defineProperty(fields, "signal", SIGNAL) as typeof fields & { signal: AbortSignal };
  const run = (): unknown => (timeoutSeconds ? withTimeLimit(call, timeoutSeconds, async () => handle(context)) : handle(context));
  return shared.hooks.handle ? around(shared.hooks.handle, context, async () => run()) : run();
}

// A handler that returns after its signal may have left its work unfinished, so that is a failure too.
function withTimeLimit({ cancel, onStuck }: Call, seconds: number, run: () => Promise<unknown>): Promise<unknown> {
  return new Promise((resolve, reject) => {
    let exceeded: Error | undefined;
    let timer = startTimer(seconds, () => {
      exceeded = Object.assign(new Error(`the handler exceeded its time limit of ${seconds} s`), { name: "TimeoutError" });
      timer = startTimer(CANCEL_SECONDS, () => {
        onStuck?.(ended);
        reject(exceeded);
      });
      cancel.abort(exceeded);
    });
    const end = (settle: (result: unknown) => void) => (result: unknown): void => {
      clearTimeout(timer);
      if (exceeded) reject(exceeded);
      else settle(result);
    };
    const ended = run().then(end(resolve), end(reject));
  });
}

export function startTimer(seconds: number, callback: () => void): ReturnType<typeof setTimeout> {
  return setTimeout(callback, Math.min(seconds * 1000, 2 ** 31 - 1)); // a longer timer would fire at once
}

/** Waits for a promise, but no longer than some seconds. */
export function within(seconds: number, promise: Promise<unknown>): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const timer = startTimer(seconds, () => resolve(undefined));
    promise.finally(() => clearTimeout(timer)).then(resolve, reject);
  });
}
