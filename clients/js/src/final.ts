// An application can load several copies of this client, so instanceof would miss some of these errors.
const FINAL = Symbol.for("tercet.final");

/**
 * A handler throws this if no retry can help. Its message becomes a dead letter at once.
 * In a group without dead letters, it is an ordinary failure.
 */
export class FinalError extends Error {
  override name = "FinalError";
}
Object.defineProperty(FinalError.prototype, FINAL, { value: true });

export function isFinal(error: unknown): boolean {
  return Object(error)[FINAL] === true;
}
