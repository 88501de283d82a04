import { consume } from "./lib/tercet/consume.js";
/** @import { Metadata } from "./lib/tercet/receive.js" */

/** @typedef {{ id: number }} Order */

// If the handler returns, the message is acknowledged. If it throws, the message is retried.
/** @type {(order: Order, metadata: Metadata) => Promise<void>} */
async function processOrder(order, metadata) {
  console.log(`order ${order.id}, message ${metadata.messageId}, delivery ${metadata.deliveryCount}`);
}

const stop = new AbortController();
process.on("SIGINT", () => stop.abort());
process.on("SIGTERM", () => stop.abort());

// tercet.yaml declares this topic and group. A group with a new name would get every retained message again.
consume("orders", "process-order", processOrder, { concurrency: 10, signal: stop.signal }).then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
