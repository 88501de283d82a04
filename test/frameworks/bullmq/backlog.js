// The BullMQ backlog of `tercet-peers report`: node backlog.js URL QUEUE BYTES
//
// Each line of input is "add N" or "work N". The script adds or completes at least that many jobs, and prints how many it did.
import { randomBytes, randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";
import { connectTo } from "./backend.js";

const [url, name, size] = process.argv.slice(2);
const connection = connectTo(url);
const queue = new Queue(name, { connection, defaultJobOptions: { removeOnComplete: true } });
const producers = 2;
const bulk = 500;
const concurrency = 50;

/** @returns {{name: string, data: string, opts: {jobId: string}}} */
function newJob() {
  return { name: "job", data: randomBytes((Number(size) * 3) / 4).toString("base64"), opts: { jobId: randomUUID() } };
}

/** @param {number} jobs @returns {Promise<number>} */
async function add(jobs) {
  let left = jobs;
  const produce = async () => {
    while (left > 0) {
      const length = Math.min(bulk, left);
      left -= length;
      await queue.addBulk(Array.from({ length }, newJob));
    }
  };
  await Promise.all(Array.from({ length: producers }, produce));
  return jobs;
}

/** @param {number} jobs @returns {Promise<number>} */
async function work(jobs) {
  const worker = new Worker(name, async () => {}, { connection, concurrency });
  let completed = 0;
  await new Promise((resolve, reject) => {
    worker.on("error", reject).on("completed", () => {
      completed++;
      if (completed === jobs) resolve(undefined);
    });
  });
  await worker.close();
  return completed;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [verb, jobs] = line.split(" ");
  console.log(await (verb === "add" ? add : work)(Number(jobs)));
}
await queue.close();
