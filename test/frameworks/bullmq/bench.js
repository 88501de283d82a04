// Adds argv[2] jobs from 50 producers while one worker completes them 50 at a time, and prints the jobs per second.
import { Queue, Worker } from "bullmq";

const connection = { url: process.env.VALKEY_URL };
const concurrency = 50;
const data = { text: "x".repeat(100) };
const queue = new Queue("bench", { connection, defaultJobOptions: { removeOnComplete: true } });
const worker = new Worker("bench", async () => {}, { connection, concurrency });

async function rate(jobs) {
  const start = performance.now();
  let added = 0;
  let completed = 0;
  const finished = new Promise((resolve, reject) => {
    worker.on("completed", () => ++completed === jobs && resolve()).on("error", reject);
  });
  await Promise.all(Array.from({ length: concurrency }, async () => {
    while (added++ < jobs) await queue.add("job", data);
  }));
  await finished;
  return jobs / ((performance.now() - start) / 1000);
}

await rate(1000); // Loads the scripts and warms up the JIT compiler.
console.log(await rate(Number(process.argv[2])));
await Promise.all([worker.close(), queue.close()]);
