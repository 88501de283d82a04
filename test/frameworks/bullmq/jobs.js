// The JavaScript clients of `tercet-peers workers`; bench/peers/workers.go describes the arguments.
import { runWorker, topic } from "../../../clients/js/dist/esm/index.js";

const [url, name] = process.argv.slice(2);
const [payloadBytes, concurrency, warmup, total, batch = 0] = process.argv.slice(4).map(Number);
const payload = { text: "x".repeat(payloadBytes) };

/**
 * @typedef {object} Client
 * @property {() => Promise<unknown>} send
 * @property {(count: number) => Promise<unknown>} sendBatch
 * @property {(handle: () => Promise<void>) => unknown} work
 */

/** @type {Record<string, () => Promise<Client>>} */
const clients = {
  async "http:"() {
    process.env.TERCET_URL = url;
    const jobs = topic(name);
    return {
      send: () => jobs.send(payload),
      sendBatch: (count) => jobs.sendBatch(Array(count).fill({ payload })),
      work: (handle) => runWorker([jobs.handler("g", handle)], { concurrency }),
    };
  },

  async "redis:"() {
    const { Queue, Worker } = await import("bullmq");
    const queue = new Queue(name, { connection: { url }, defaultJobOptions: { removeOnComplete: true } });
    return {
      send: () => queue.add("job", payload),
      sendBatch: (count) => queue.addBulk(Array(count).fill({ name: "job", data: payload })),
      work: (handle) => new Worker(name, handle, { connection: { url }, concurrency }),
    };
  },

  async "postgres:"() {
    const { Logger, makeWorkerUtils, run } = await import("graphile-worker");
    const options = { connectionString: url, maxPoolSize: 25, logger: new Logger(() => () => {}) };
    const utils = await makeWorkerUtils(options);
    const worker = { localQueue: { size: 2000 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };
    await utils.migrate();
    return {
      send: () => utils.addJob("job", payload),
      sendBatch: (count) => utils.addJobs(Array(count).fill({ identifier: "job", payload })),
      async work(job) {
        await utils.withPgClient((client) => client.query("VACUUM ANALYZE"));
        await run({ ...options, concurrency, taskList: { job }, preset: { worker } });
      },
    };
  },
};

let done = 0;

/** @type {(jobs: number) => void} */
function count(jobs) {
  done += jobs;
  if (done >= warmup && done - jobs < warmup) console.log(String(done));
  if (done >= total && done - jobs < total) console.log(String(done));
}

const client = await clients[new URL(url).protocol.replace("https:", "http:")]();
if (batch === 0) {
  for (let left = url.startsWith("http") ? 0 : total; left > 0; left -= 500) await client.sendBatch(Math.min(left, 500));
  await client.work(async () => count(1));
} else {
  await Promise.all(Array.from({ length: concurrency }, async () => {
    for (; done < total; count(batch)) await (batch === 1 ? client.send() : client.sendBatch(batch));
  }));
  setInterval(() => {}, 1000); // the runner reads this process's CPU time, and then ends it
}
