import { emails } from "./jobs.js";

/**
 * Sets an order's reminder, or moves it. Store the ID that this returns in place of the last one.
 * @param {{ id: number, email: string }} order
 * @param {Date} deliverAt
 */
export async function setReminder(order, deliverAt) {
  const reminder = { to: order.email, subject: `Order ${order.id} is still unpaid` };
  const { messageId } = await emails.send(reminder, { deliverAt, debounce: { key: `unpaid-${order.id}` } });
  return messageId;
}

/** @param {string} messageId what `setReminder` has last returned */
export const cancelReminder = (messageId) => emails.cancel(messageId);
