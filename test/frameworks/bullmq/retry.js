// Compares `tercet job retry` with Job.retry() of each version of BullMQ in package.json, for ../jobs_test.go. The arguments are the
// binary and a node's URL. Each case fills two equal queues, retries a job in each, and compares all of their keys.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import Redis from "ioredis";
import manifest from "./package.json" with { type: "json" };

const [binary, server] = process.argv.slice(2);
const connection = { url: process.env.VALKEY_URL };
const valkey = new Redis(connection.url);
const error = new Error("no");
const timestamp = Date.now();
const retry = (queue, id) => spawnSync(binary, ["job", "retry", queue.qualifiedName, id, "--server", server], { encoding: "utf8" });

/** Returns a queue's keys, without its name and the times at which things happened. */
async function dump({ qualifiedName }) {
  const read = {
    string: (key) => valkey.get(key),
    list: (key) => valkey.lrange(key, 0, -1),
    set: async (key) => (await valkey.smembers(key)).sort(),
    zset: (key) => valkey.zrange(key, 0, -1, "WITHSCORES"),
    hash: async (key) => Object.entries(await valkey.hgetall(key)).map(([name, value]) => [name, name.endsWith("On") || value]).sort(),
    stream: async (key) => (await valkey.xrange(key, "-", "+")).map(([, fields]) => fields),
  };
  const keys = (await valkey.keys(`${qualifiedName}:*`)).sort();
  return Promise.all(keys.map(async (key) => [key.slice(qualifiedName.length), await read[await valkey.type(key)](key)]));
}

const cases = {
  plain: {},
  lifo: { options: { lifo: true } },
  priority: { options: { priority: 7 } },
  paused: { next: (queue) => queue.pause() },
  pausedPriority: { options: { priority: 2_000_000 }, next: (queue) => queue.pause() },
  atConcurrency: { next: async (queue, take) => (await queue.setGlobalConcurrency(1), take()) },
  belowConcurrency: { next: async (queue, take) => (await queue.setGlobalConcurrency(2), take()) },
};

for (const module of Object.keys(manifest.dependencies).filter((name) => name.startsWith("bullmq"))) {
  const { FlowProducer, Queue, Worker } = await import(module);
  const opened = [];
  const open = async (name) => {
    const queue = new Queue(`${module}-${name}`, { connection });
    const worker = new Worker(queue.name, null, { connection, autorun: false, skipStalledCheck: true });
    opened.push(queue, worker);
    await queue.waitUntilReady();
    return { queue, take: () => worker.getNextJob("token", { block: false }) };
  };
  for (const [name, { options, next }] of Object.entries(cases)) {
    const [theirs, ours] = await Promise.all(["theirs", "ours"].map(async (side) => {
      const { queue, take } = await open(`${name}-${side}`);
      await queue.add("job", { to: "ada" }, { timestamp, ...options });
      await (await take()).moveToFailed(error, "token", false);
      await queue.addBulk([1, 2].map(() => ({ name: "other", opts: { timestamp } })));
      await next?.(queue, take);
      await valkey.del(queue.toKey("marker")); // as a worker does when it wakes
      return queue;
    }));
    await (await theirs.getJob("1")).retry();
    const { status, stderr } = retry(ours, "1");
    assert.equal(status, 0, stderr);
    assert.deepEqual([module, name, await dump(ours)], [module, name, await dump(theirs)]);
  }

  // A child is refused, and the printed statement retries it.
  const { queue, take } = await open("flow");
  const flows = new FlowProducer({ connection });
  await flows.add({ name: "parent", queueName: queue.name, children: [{ name: "child", queueName: queue.name, opts: { jobId: 'a"#`\\é' } }] });
  const child = await take();
  await child.moveToFailed(error, "token", false);
  const refused = retry(queue, child.id);
  assert.match(refused.stderr, /has a parent/);
  assert.deepEqual([refused.status, await child.getState()], [4, "failed"]);
  await eval(`(async () => ${refused.stderr.trim().split("\n").at(-1)})()`);
  assert.equal(await child.getState(), "waiting");

  // A waiting worker runs the job, which cannot be retried again.
  const live = (await open("live")).queue;
  const worker = new Worker(live.name, async (job) => assert.equal(job.attemptsMade, 1), { connection, drainDelay: 3600 });
  await Promise.all([once(worker, "failed"), live.add("job", {})]);
  const completed = once(worker, "completed");
  assert.equal(retry(live, "1").stdout, "1 retried\n");
  await completed;
  assert.equal(retry(live, "1").status, 3);
  await Promise.all([flows, worker, ...opened].map((each) => each.close()));
  console.log("compared", await valkey.hget(live.toKey("meta"), "version"));
}
process.exit();
