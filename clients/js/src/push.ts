// The entry point for an application with pushed routes. Import these functions instead of those of @vercel/queue.
// Besides the variables of config.ts, it reads:
//
//   TERCET_WEBHOOK_SECRET  the signing secret
//   DEPLOYMENT_ID          only if messages are pinned to the deployment that sent them
import type { ReceiveOptions, ReceiveResult } from "@vercel/queue";
import { previewPrefix } from "./config.js";
import { invoke } from "./handler.js";
import type { Schema } from "./payload.js";
import { receivedDetails } from "./push-delivery.js";
import type { Details } from "./push-delivery.js";
import { withWorkerMetadata } from "./push-handler.js";
import type { HandlerFunction } from "./push-handler.js";
import { pinnedDeployment, pollingClient } from "./push-transport.js";
import { defineTopic } from "./topic.js";
import type { Topic, TopicOptions } from "./topic.js";

export { BatchError } from "./batcher.js";
export { TercetError } from "./client.js";
export { findMessage } from "./delayed.js";
export { FinalError } from "./final.js";
export { setHooks } from "./hooks.js";
export { flushOutbox } from "./outbox-relay.js";
export { OUTBOX_MIGRATION, OUTBOX_SCHEMA } from "./outbox-table.js";
export { handleCallback, handleNodeCallback } from "./push-route.js";
export { send, sendBatch } from "./push-send.js";
export { Snooze } from "./snooze.js";
export type { Context } from "./context.js";
export type { Handler } from "./handler.js";
export type { OutboxDatabase, OutboxPool, Transaction } from "./outbox-drivers.js";
export type { Flushed } from "./outbox-relay.js";
export type { Topic, TopicOptions };

/** Defines a typed topic. Like those of `send`, its messages are pinned to DEPLOYMENT_ID. */
export function topic<Input = unknown, Output = Input>(
  name: string,
  schema?: Schema<Input, Output>,
  options?: TopicOptions,
): Topic<Input, Output> {
  return defineTopic({ deploymentId: pinnedDeployment }, name, schema, options);
}

/** Polls once, as the SDK's PollingQueueClient does. */
export async function receive<T = unknown>(
  topic: string,
  group: string,
  handler: HandlerFunction<T>,
  options?: ReceiveOptions,
): Promise<ReceiveResult> {
  const received = new Map<string, Details>();
  const client = pollingClient((reply) => receivedDetails(reply, (details, id) => received.set(id, details)));
  const handle = withWorkerMetadata(async (payload: T, metadata) => {
    const headers = received.get(metadata.messageId)?.headers ?? {};
    await invoke({ metadata, headers, cancel: new AbortController(), timeoutSeconds: undefined }, (context) => handler(payload, context));
  });
  const retry = withWorkerMetadata((error: unknown, metadata) => options?.retry?.(error, metadata));
  return client.receive(previewPrefix() + topic, group, handle, { ...options, retry });
}
