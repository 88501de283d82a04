const NAME = "CancelledError";

/** Returns the reason with which a handler's signal is aborted when its message is cancelled. */
export function cancelledError(): Error {
  return Object.assign(new Error("the message was cancelled"), { name: NAME });
}

/** The reason with which a handler's signal is aborted when its worker cannot wait any longer. */
export class Interruption extends Error {
  constructor() {
    super("the worker stopped before the handler finished");
  }
}

export function wasCancelled(signal: AbortSignal): boolean {
  return signal.aborted && signal.reason.name === NAME;
}
