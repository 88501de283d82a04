// BullMQ with one URL and no other setting. See ../doc.go for the protocol. The jobs take no options.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const connection = { url: process.env.VALKEY_URL };
const report = (error) => console.error(`error: ${error.message}`);

if (process.argv[2] === "work") {
  const worker = new Worker("jobs", async (job) => console.log(`ran ${job.name}`), { connection });
  await worker.on("error", report).waitUntilReady();
  console.log("ready worker");
} else {
  const queue = new Queue("jobs", { connection }).on("error", report);
  for await (const name of createInterface({ input: process.stdin })) {
    while (!(await queue.add(name, {}).catch(report))) await sleep(100);
    console.log(`accepted ${name}`);
  }
}
