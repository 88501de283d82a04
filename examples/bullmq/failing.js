// Adds three jobs, two of which fail for good, and keeps its worker running. A failed job succeeds when it is retried.
import { Queue, Worker } from "bullmq";

const connection = { url: process.env.VALKEY_URL ?? "redis://localhost:6379" };

/** @param {import("bullmq").Job<{to: string}>} job */
async function send(job) {
  if (job.attemptsMade === 0 && job.data.to.endsWith(".org")) throw new Error("read ECONNRESET");
  console.log(`sent ${job.name} to ${job.data.to}`);
}

new Worker("mail", send, { connection }).on("failed", (job) => console.log(`job ${job?.id} has failed`));
const queue = new Queue("mail", { connection });
for (const to of ["ada@example.com", "bob@example.org", "eve@example.org"]) await queue.add("welcome", { to });
