// The BullMQ driver. See ../doc.go for its protocol.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, Worker } from "bullmq";
import { locks } from "./locks.js";
import { nodes } from "./sentinel.js";

const { redis } = await (process.env.VALKEY_CA ? import("./recipe.js") : import("./sentinel.js"));
const connection = nodes.length > 0 ? redis : { url: process.env.VALKEY_URL };
const report = (error) => console.error(error.message);

const options = {
  delayed: { delay: 1000 },
  retried: { attempts: 2, backoff: { type: "fixed", delay: 100 } },
  low: { priority: 2 },
  high: { priority: 1 },
};

async function produce() {
  const queue = new Queue("jobs", { connection });
  queue.on("error", report);
  const add = (name) => {
    switch (name) {
      case "periodic":
        return queue.upsertJobScheduler("periodic", { every: 1000 }, { name });
      case "flow": // A transaction of scripts.
        return new FlowProducer({ connection }).add({ name, queueName: "jobs", children: [{ name: "child", queueName: "jobs" }] });
      case "workers": // The test has one on each of two nodes.
        return queue.getWorkers().then((workers) => workers.length === 2 && queue.add(name, {}));
      default:
        return queue.add(name, {}, options[name]);
    }
  };
  for await (const name of createInterface({ input: process.stdin })) {
    while (!(await add(name).catch(report))) await sleep(100);
    console.log(`accepted ${name}`);
  }
}

async function handle(job) {
  if (job.name === "retried" && job.attemptsMade === 0) {
    console.log("failed retried");
    throw new Error("first attempt");
  }
  if (job.name.startsWith("slow")) await sleep(1000);
  console.log(`ran ${job.name}`);
}

async function work() {
  const concurrency = Number(process.env.CONCURRENCY);
  const worker = new Worker("jobs", handle, { connection, concurrency, ...locks, maxStalledCount: 10, runRetryDelay: 500 });
  worker.on("error", report);
  await worker.waitUntilReady();
  console.log("ready worker");
}

await { produce, work }[process.argv[2]]();
