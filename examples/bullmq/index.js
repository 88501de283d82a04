// Sends three emails through BullMQ: one at once, one after a retry and one after a delay.
import { Queue, QueueEvents, Worker } from "bullmq";

const connection = { url: process.env.VALKEY_URL ?? "redis://localhost:6379" };

/** @param {import("bullmq").Job<{to: string}>} job */
async function send(job) {
  if (job.name === "invoice" && job.attemptsMade === 0) {
    console.log(`could not send ${job.name}, will retry`);
    throw new Error("the mail server is busy");
  }
  console.log(`sent ${job.name} to ${job.data.to}`);
}

const queue = new Queue("emails", { connection });
// Reading from the first event, it cannot miss a job that finishes while it connects.
const events = new QueueEvents("emails", { connection, lastEventId: "0" });
const worker = new Worker("emails", send, { connection });

// When add returns, the job is on disk in every in-sync zone.
const data = { to: "customer@example.com" };
const jobs = [
  await queue.add("welcome", data),
  await queue.add("invoice", data, { attempts: 3, backoff: { type: "exponential", delay: 200 } }),
  await queue.add("reminder", data, { delay: 1000 }),
];

await Promise.all(jobs.map((job) => job.waitUntilFinished(events)));
await Promise.all([worker.close(), events.close(), queue.close()]);
