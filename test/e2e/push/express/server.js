// The example's routes, with handlers that tell the test what arrived and fail when the order says so, for both releases
// of the client, and for a deployment of each.
import { AsyncLocalStorage } from "node:async_hooks";
import express from "express";
import { QueueClient } from "@vercel/queue";
import { QueueClient as OldestClient } from "queue-oldest";
import { reported, signed } from "./signed.js";

const options = { region: "iad1", resolveBaseUrl: () => new URL(process.env.TERCET_URL), token: process.env.TERCET_TOKEN, deploymentId: null };
const newest = new QueueClient(options);

const requests = new AsyncLocalStorage();

async function processOrder(order, metadata) {
  const answer = await fetch(process.env.TEST_REPORT, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ order, metadata, trace: requests.getStore().get("x-vercel-queue-traceparent") }),
  });
  if (!answer.ok) throw new Error(`report: ${answer.status}`);
  if (order.failOn?.includes(metadata.deliveryCount)) throw new Error("the order says so");
}

const app = express();
app.use((req, _, next) => requests.run(req, next));
app.post("/send/:topic", express.json(), async (req, res) => {
  res.json(await newest.send(req.params.topic, req.body, { headers: { traceparent: req.get("traceparent") } }));
});
for (const [route, Client] of [["process-order", QueueClient], ["oldest", OldestClient]]) {
  app.post(`/api/queues/${route}`, signed(new Client(options).handleNodeCallback(reported(processOrder))));
  app.post(`/api/queues/${route}/dpl_1`, signed(new Client({ ...options, deploymentId: "dpl_1" }).handleNodeCallback(processOrder)));
}
app.post("/api/queues/retry", signed(newest.handleNodeCallback(processOrder, { retry: () => ({ afterSeconds: 600 }) })));
app.listen(process.env.PORT, "127.0.0.1");
