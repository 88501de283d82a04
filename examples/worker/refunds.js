import { z } from "zod";
import { topic } from "./lib/tercet/index.js";

export const failedOrders = topic("failed-orders", z.object({ error: z.string(), payload: z.object({ id: z.number() }) }));

/**
 * @param {object} shop your database and payment service
 * @param {(id: number) => Promise<{ id: number, status: string } | undefined>} shop.findOrder
 * @param {(order: object, options: object) => Promise<unknown>} shop.refund
 */
export const refundOrder = (shop) =>
  failedOrders.handler("refund-order", async (notice) => {
    const order = await shop.findOrder(notice.payload.id);
    // The job can still have succeeded, in a slow handler or after a redrive.
    if (order?.status !== "paid") return;
    await shop.refund(order, { reason: notice.error, idempotencyKey: `refund-${order.id}` });
  });
