// The BullMQ load of `tercet-peers report`: node bench.js URL QUEUE CONCURRENCY BYTES [WAITING]
//
// The queue is first filled up to WAITING jobs. Then producers add jobs while one worker completes them, until standard input ends.
// Each line of input is a number of jobs. Once that many are complete, the script prints how many are.
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";
import { connectTo } from "./backend.js";

const [url, name] = process.argv.slice(2);
const [concurrency, size, backlog = 0] = process.argv.slice(4).map(Number);
const data = { text: "x".repeat(size) };
const connection = connectTo(url);
const queue = new Queue(name, { connection, defaultJobOptions: { removeOnComplete: true } });
for (let left = backlog - (await queue.getWaitingCount()); left > 0; left -= 1000) {
  await queue.addBulk(Array.from({ length: Math.min(left, 1000) }, () => ({ name: "job", data })));
}
const worker = new Worker(name, async () => {}, { connection, concurrency });

// Producers wait at this many unfinished jobs, so that jobs are added as fast as they are completed.
const unfinishedMax = 4 * concurrency;
let added = 0;
let completed = 0;
let running = true;

// The callbacks that wait for each number of completed jobs.
const waiting = new Map();
async function reached(jobs) {
  if (completed < jobs) await new Promise((resolve) => waiting.set(jobs, [...(waiting.get(jobs) ?? []), resolve]));
}
worker.on("completed", () => {
  waiting.get(++completed)?.forEach((resolve) => resolve());
  waiting.delete(completed);
});
worker.on("error", (error) => {
  console.error(error);
  process.exit(1);
});

const producers = Array.from({ length: concurrency }, async () => {
  while (running) {
    await reached(++added - unfinishedMax);
    await queue.add("job", data);
  }
});
for await (const line of createInterface({ input: process.stdin })) {
  await reached(Number(line));
  console.log(completed);
}
running = false;
await Promise.all(producers);
await reached(added);
await Promise.all([worker.close(), queue.close()]);
