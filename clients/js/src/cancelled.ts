const NAME = "CancelledError";

/** Returns the reason with which a handler's signal is aborted when its message is cancelled. */
export function cancelledError(): Error {
  return Object.assign(new Error("the message was cancelled"), { name: NAME });
}

export function wasCancelled(signal: AbortSignal): boolean {
  return signal.aborted && signal.reason.name === NAME;
}
