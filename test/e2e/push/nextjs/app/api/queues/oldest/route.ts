// The same with the oldest release of the client.
import { QueueClient } from "queue-oldest";
import { processOrder } from "@/lib/orders";
import { reported, signed } from "@/lib/signed";

const queue = new QueueClient({
  region: "iad1",
  resolveBaseUrl: () => new URL(process.env.TERCET_URL!),
  token: process.env.TERCET_TOKEN,
  deploymentId: null,
});

export const POST = signed(queue.handleCallback(reported(processOrder)));
