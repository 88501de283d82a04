import { handleCallback } from "../../../../lib/tercet";

type Order = { id: number };

// If the handler returns, the message is acknowledged. If it throws or exceeds its time limit, the message is retried.
export const POST = handleCallback(async (order: Order, metadata) => {
  console.log(`order ${order.id}, message ${metadata.messageId}, delivery ${metadata.deliveryCount}`);
}, { timeoutSeconds: 300 });
