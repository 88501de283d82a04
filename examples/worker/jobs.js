import { z } from "zod";
import { FinalError, topic } from "./lib/tercet/index.js";

export const orders = topic("orders", z.object({ id: z.number(), email: z.email() }));
export const emails = topic("emails", z.object({ to: z.email(), subject: z.string() }));

export const processOrder = orders.handler(
  "process-order",
  async (order) => {
    console.log(`processing order ${order.id}`);
    // A handler can run twice for one message. With this key, the receipt is still queued once.
    const idempotencyKey = `receipt-${order.id}`;
    await emails.send({ to: order.email, subject: `Receipt for order ${order.id}` }, { idempotencyKey });
  },
  { timeoutSeconds: 60 },
);

export const sendEmail = emails.handler(
  "send-email",
  async (email, { signal }) => {
    if (process.env.MAIL_URL) {
      const response = await fetch(process.env.MAIL_URL, { method: "POST", body: JSON.stringify(email), signal });
      if (response.status === 422) throw new FinalError(`no mailbox ${email.to}`); // it becomes a dead letter
      if (!response.ok) throw new Error(`the mail service responded with ${response.status}`); // it is retried
    }
    console.log(`mailed "${email.subject}" to ${email.to}`);
  },
  { timeoutSeconds: 30, concurrency: 5 },
);
