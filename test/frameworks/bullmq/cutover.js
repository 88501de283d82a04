// The application that moves in cutover_test.go: node cutover.js URL ROLE [JOBS]
//
// "fill" adds JOBS jobs, "run" adds and completes up to JOBS a second each until SIGTERM, and "drain" completes all.
// Each job is printed as "added ID CHECKSUM" and "ran ID CHECKSUM".
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { crc32 } from "node:zlib";
import { Queue, Worker } from "bullmq";

const [url, role, jobs] = process.argv.slice(2);
const connection = { url };
const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: 1000 } });
const batch = 10;
const interval = (1000 * batch) / Number(jobs);

/** @param {string} event @param {import("bullmq").Job} job */
const line = (event, job) => `${event} ${job.id} ${crc32(job.data)}`;

/** @param {number} length */
async function add(length) {
  const added = await queue.addBulk(Array.from({ length }, () => ({ name: "job", data: randomBytes(100).toString("hex") })));
  console.log(added.map((job) => line("added", job)).join("\n"));
}

/** @param {number} concurrency @param {number} duration */
function work(concurrency, duration) {
  const worker = new Worker("jobs", async () => duration && sleep(duration), { connection, concurrency });
  return worker.on("completed", (job) => console.log(line("ran", job)));
}

if (role === "fill") {
  for (let left = Number(jobs); left > 0; left -= 500) await add(Math.min(left, 500));
} else if (role === "run") {
  const worker = work(batch, interval);
  let running = true;
  process.on("SIGTERM", () => (running = false));
  while (running) await Promise.all([add(batch), sleep(interval)]);
  await worker.close();
} else {
  const worker = work(100, 0);
  while ((await queue.getJobCountByTypes("wait", "active")) > 0) await sleep(100);
  await worker.close();
}
await queue.close();
