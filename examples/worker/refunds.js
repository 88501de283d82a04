import { topic } from "./lib/tercet/index.js";

export const failedOrders = topic("failed-orders");

// `shop` stands for your database and payment service.
export const refundOrder = (shop) =>
  failedOrders.handler("refund-order", async (notice) => {
    const order = await shop.findOrder(notice.payload.id);
    // The job can still have succeeded, in a slow handler or after a redrive.
    if (order?.status !== "paid") return;
    await shop.refund(order, { reason: notice.error, idempotencyKey: `refund-${order.id}` });
  });
