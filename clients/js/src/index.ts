// Sends and handles Tercet's messages. Pushed routes are in ./push, and the tools for unit tests in ./testing.
export { BatchError } from "./batcher.js";
export { TercetError } from "./client.js";
export { FinalError } from "./final.js";
export { setHooks } from "./hooks.js";
export { flushOutbox } from "./outbox-relay.js";
export { OUTBOX_MIGRATION, OUTBOX_SCHEMA } from "./outbox-table.js";
export { topic } from "./topic.js";
export { runWorker } from "./worker.js";
export type { Status } from "./delayed.js";
export type { Context, Handler, HandlerOptions, Retry } from "./handler.js";
export type { Hooks } from "./hooks.js";
export type { OutboxDatabase, OutboxPool, Transaction } from "./outbox-drivers.js";
export type { Flushed } from "./outbox-relay.js";
export type { SendOptions } from "./outgoing.js";
export type { Sent } from "./publish.js";
export type { Metadata } from "./receive.js";
export type { Topic, TopicOptions } from "./topic.js";
export type { WorkerOptions } from "./worker.js";
