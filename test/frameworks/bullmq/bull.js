// The Bull 4 driver. See ../doc.go for its protocol. $DRAIN_DELAY is the timeout of its blocking pops, in seconds.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import Bull from "bull";
import { locks } from "./locks.js";
import { nodes } from "./sentinel.js";

const { redis } = await (process.env.VALKEY_CA ? import("./recipe.js") : import("./sentinel.js"));

/** @param {Error} error */
const report = (error) => console.error(error.message);

const settings = { ...locks, maxStalledCount: 10, retryProcessDelay: 500, guardInterval: 1000, drainDelay: Number(process.env.DRAIN_DELAY ?? 5) };
// BullMQ has the same key prefix, so the two drivers need different queue names.
const queue = nodes.length > 0
  ? new Bull("tasks", { redis, settings })
  : new Bull("tasks", process.env.VALKEY_URL ?? "", { settings });
queue.on("error", report);

/** @type {Record<string, Bull.JobOptions>} */
const options = {
  delayed: { delay: 1000 },
  retried: { attempts: 2, backoff: 100 },
  low: { priority: 2 },
  high: { priority: 1 },
  periodic: { repeat: { every: 1000 } },
};

/** @param {Bull.Job<{name: string}>} job */
async function handle({ data: { name }, attemptsMade }) {
  if (name === "retried" && attemptsMade === 0) {
    console.log("failed retried");
    throw new Error("first attempt");
  }
  if (name.startsWith("slow")) await sleep(1000);
  console.log(`ran ${name}`);
}

if (process.argv[2] === "produce") {
  for await (const name of createInterface({ input: process.stdin })) {
    while (!(await queue.add({ name }, options[name]).catch(report))) await sleep(100);
    console.log(`accepted ${name}`);
  }
} else {
  queue.process(Number(process.env.CONCURRENCY), handle).catch(report);
  await queue.isReady();
  console.log("ready worker");
}
