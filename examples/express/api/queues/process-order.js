import { handleNodeCallback } from "../../lib/tercet.js";

/** @typedef {{ id: number }} Order */

// If the handler returns, the message is acknowledged. If it throws or exceeds its time limit, the message is retried.
export const processOrder = handleNodeCallback(async (/** @type {Order} */ order, metadata) => {
  console.log(`order ${order.id}, message ${metadata.messageId}, delivery ${metadata.deliveryCount}`);
}, { timeoutSeconds: 300 });
