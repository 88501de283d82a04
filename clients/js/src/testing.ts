// Tools for an application's unit tests, which need no server.
import { randomUUID } from "node:crypto";
import { invoke } from "./handler.js";
import type { Context } from "./context.js";
import type { Handler } from "./handler.js";
import { shared } from "./hooks.js";
import { delayOf } from "./outgoing.js";
import type { SendOptions } from "./outgoing.js";

export type Captured = SendOptions & { topic: string; payload: unknown; messageId: string };

/** Collects the sends of this process until `restore` is called. `cancel` and `reschedule` act on the collected messages. */
export function captureSends(): { messages: Captured[]; restore: () => void } {
  const messages: Captured[] = [];
  const cancelled = new Set<string>();
  const earlier = shared.capture;
  const find = (topic: string, id: string): Captured | undefined => messages.find((m) => m.topic === topic && m.messageId === id);
  shared.capture = {
    send(topic, body, options) {
      const messageId = randomUUID();
      messages.push({ ...options, topic, payload: JSON.parse(body), messageId });
      return messageId;
    },
    reschedule(topic, id, when) {
      const message = find(topic, id);
      if (!message || !delayOf(message)) return false;
      delete message.delaySeconds;
      delete message.deliverAt;
      if (when === undefined) messages.splice(messages.indexOf(message), 1);
      else Object.assign(message, typeof when === "number" ? { delaySeconds: when } : { deliverAt: when });
      return true;
    },
    cancel(topic, id, group) {
      const message = find(topic, id);
      if (!message || delayOf(message)) return false;
      cancelled.add(`${id} ${group}`);
      return true;
    },
    find(id) {
      const message = messages.find((m) => m.messageId === id);
      return message && { topic: message.topic, payload: message.payload, groups: {} };
    },
    status(topic, id, group) {
      const message = find(topic, id);
      if (message && cancelled.has(`${id} ${group}`)) return { state: "cancelled", deliveries: 0 };
      return { state: !message ? "unknown" : delayOf(message) ? "delayed" : "ready", deliveries: 0 };
    },
  };
  return { messages, restore: () => void (shared.capture = earlier) };
}

/** Runs a handler once, with its schema, hook and time limit, and throws its error. `context` overrides the defaults. */
export async function runHandler<Input>(handler: Handler<Input>, payload: Input, context: Partial<Context> = {}): Promise<void> {
  const body = Buffer.from(await handler.encode(payload));
  const metadata = {
    messageId: randomUUID(),
    deliveryCount: 1,
    createdAt: new Date(),
    expiresAt: new Date(Date.now() + 86_400_000),
    topicName: handler.topic,
    consumerGroup: handler.group,
    region: "iad1",
    ...context,
  };
  const call = { metadata, headers: context.headers ?? {}, cancel: new AbortController(), timeoutSeconds: handler.options.timeoutSeconds };
  await invoke(call, (usual) => handler.run(body, "application/json", { ...usual, ...context }));
}
