// An application can load several copies of this client, so instanceof would miss some of these.
const SNOOZE = Symbol.for("tercet.snooze");
/** No message is kept for longer. */
const SECONDS_MAX = 366 * 86_400;

/**
 * A handler throws this to get its message again after some seconds, as when it has met a rate limit.
 * That uses up no delivery, and does not raise the backoff. If the message would expire first, it becomes a dead letter.
 */
export class Snooze extends Error {
  override name = "Snooze";
  readonly seconds: number;

  constructor(seconds: number) {
    if (typeof seconds !== "number" || !(seconds >= 0)) throw new RangeError("Snooze needs a number of seconds that is not negative");
    super(`for ${seconds} s`);
    this.seconds = Math.min(Math.ceil(seconds), SECONDS_MAX);
  }
}
Object.defineProperty(Snooze.prototype, SNOOZE, { value: true });

export function isSnooze(error: unknown): error is Snooze {
  return Object(error)[SNOOZE] === true;
}
