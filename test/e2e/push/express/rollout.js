// One deployment of the application in docs/rollouts.md. dpl_2 fails every message.
import express from "express";
import { QueueClient } from "@vercel/queue";

const deploymentId = process.env.DEPLOYMENT_ID || null;
const queue = new QueueClient({ region: "iad1", resolveBaseUrl: () => new URL(process.env.TERCET_URL), token: "none", deploymentId });

const app = express();
app.post("/api/orders", express.json(), queue.handleNodeCallback(async (order) => {
  console.log(`ran order ${order.id}`);
  if (deploymentId === "dpl_2") throw new Error("a bug of this deployment");
}));
app.listen(process.env.PORT, "127.0.0.1");
