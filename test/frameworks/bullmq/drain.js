// The JavaScript workers of `tercet-peers workers`; bench/peers/workers.go describes the arguments.
import { Queue, Worker } from "bullmq";
import { consume } from "../../../clients/js/dist/esm/consume.js";

const [url, name] = process.argv.slice(2);
const [payloadBytes, concurrency, warmup, total] = process.argv.slice(4).map(Number);
let handled = 0;

/** @type {() => Promise<void>} */
async function handle() {
  if ([warmup, total].includes(++handled)) console.log(String(handled));
}

if (url.startsWith("redis:")) {
  const queue = new Queue(name, { connection: { url }, defaultJobOptions: { removeOnComplete: true } });
  const job = { name: "job", data: { text: "x".repeat(payloadBytes) } };
  for (let left = total; left > 0; left -= 500) await queue.addBulk(Array(Math.min(left, 500)).fill(job));
  new Worker(name, handle, { connection: { url }, concurrency });
} else {
  process.env.TERCET_URL = url;
  await consume(name, "g", handle, { concurrency });
}
