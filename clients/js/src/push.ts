// The entry point for an application with pushed routes. Import these functions instead of those of @vercel/queue.
// Besides the variables of config.ts, it reads:
//
//   TERCET_WEBHOOK_SECRET  the signing secret
//   DEPLOYMENT_ID          only if messages are pinned to the deployment that sent them
import type { ReceiveOptions, ReceiveResult, SendOptions as SDKOptions } from "@vercel/queue";
import { previewPrefix } from "./config.js";
import { invoke } from "./handler.js";
import { shared } from "./hooks.js";
import { delayOf } from "./outgoing.js";
import type { SendOptions } from "./outgoing.js";
import type { Schema } from "./payload.js";
import { receivedDetails } from "./push-delivery.js";
import type { Details } from "./push-delivery.js";
import { withoutPrefix } from "./push-handler.js";
import type { HandlerFunction } from "./push-handler.js";
import { withRetention } from "./push-retention.js";
import { pinnedDeployment, pollingClient } from "./push-transport.js";
import { topic as workerTopic } from "./topic.js";
import type { Topic } from "./topic.js";

export { BatchError } from "./batcher.js";
export { TercetError } from "./client.js";
export { FinalError } from "./final.js";
export { setHooks } from "./hooks.js";
export { handleCallback, handleNodeCallback } from "./push-route.js";
export { send, sendBatch } from "./push-send.js";
export type { Context, Handler } from "./handler.js";
export type { Topic };

/** Defines a typed topic. Its messages have the defaults of `send`: DEPLOYMENT_ID, and a day's retention after a delay. */
export function topic<Input = unknown, Output = Input>(name: string, schema?: Schema<Input, Output>): Topic<Input, Output> {
  const plain = workerTopic(name, schema);
  async function withDefaults<Options extends SendOptions>(given: Options): Promise<Options> {
    const options = pinnedDeployment() ? { deploymentId: pinnedDeployment(), ...given } : given;
    const delaySeconds = delayOf(options);
    if (!delaySeconds || options.retentionSeconds !== undefined || shared.capture) return options;
    const { retentionSeconds } = await withRetention<SDKOptions>(previewPrefix() + name, { delaySeconds });
    return { ...options, retentionSeconds };
  }
  return {
    ...plain,
    send: async (payload, options = {}) => plain.send(payload, await withDefaults(options)),
    // An invalid message goes on as it is, so that it fails alone.
    sendBatch: async (messages) => plain.sendBatch(await Promise.all(messages.map((m) => withDefaults(m).catch(() => m)))),
  };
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
  const handle = withoutPrefix(async (payload: T, metadata) => {
    const headers = received.get(metadata.messageId)?.headers ?? {};
    await invoke({ metadata, headers, cancel: new AbortController(), timeoutSeconds: undefined }, (context) => handler(payload, context));
  });
  const retry = withoutPrefix((error: unknown, metadata) => options?.retry?.(error, metadata));
  return client.receive(previewPrefix() + topic, group, handle, { ...options, retry });
}
