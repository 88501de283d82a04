// Sends messages to a topic that is given by its name.
import { sendMany, sendOne } from "./batcher.js";
import type { SendOptions } from "./outgoing.js";
import { toJSON } from "./payload.js";
import type { Sent } from "./publish.js";

export type { SendOptions };

/** Stores a payload as JSON, once, however many attempts that takes. */
export async function send(topic: string, payload: unknown, options: SendOptions = {}): Promise<Sent> {
  return sendOne(topic, {}, toJSON(payload), options);
}

/** Stores any number of messages, in order. If some fail, it throws a BatchError. */
export async function sendBatch(topic: string, messages: readonly ({ payload: unknown } & SendOptions)[]): Promise<Sent[]> {
  return sendMany(topic, {}, messages, ({ payload }) => toJSON(payload));
}
