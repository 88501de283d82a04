// Runs BullMQ operations whose scripts exceed one log entry. argv[2] is the number of jobs to clean.
import assert from "node:assert/strict";
import { FlowProducer, Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const connection = { url: process.env.VALKEY_URL };
const redis = new Redis(connection.url);
const token = "token";
const text = (megabytes) => "x".repeat(megabytes * 1e6);
const times = (n, make) => Array.from({ length: n }, (_, i) => make(i));

// Stores completed jobs directly, which is faster than running them.
async function addCompleted(queue, count) {
  const script = `for i = ARGV[2], ARGV[3] do
    redis.call("hset", ARGV[1] .. "old" .. i, "name", "old", "data", "{}", "opts", "{}", "timestamp", i, "finishedOn", i)
    redis.call("zadd", ARGV[1] .. "completed", i, "old" .. i)
  end`;
  await redis.eval(script, 0, queue.toKey(""), 1, count);
}

const cases = {
  async removeOnComplete(queue, next) {
    await addCompleted(queue, 12_000);
    await queue.add("job", {}, { removeOnComplete: 1000 });
    await (await next()).moveToCompleted(null, token, false);
    assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 1000, failed: 0 });
  },
  async progress(queue, next) {
    await (await queue.add("job", text(2.5))).updateProgress({ text: text(1.6) });
    const job = await next();
    assert.ok(job.data === text(2.5) && job.progress.text === text(1.6));
  },
  async payloadAndResult(queue, next) {
    for (const megabytes of [2.1, 5]) {
      const { id } = await queue.add("job", text(megabytes));
      const job = await next();
      await job.moveToCompleted(job.data, token, false);
      assert.ok((await queue.getJob(id)).returnvalue === text(megabytes));
    }
  },
  async drain(queue) {
    await queue.addBulk(times(10_000, (i) => ({ name: "job", data: { i } })));
    await queue.drain();
    assert.equal(await queue.count(), 0);
  },
  async flow(queue) {
    const job = (name) => ({ name, queueName: queue.name });
    await new FlowProducer({ connection }).add({ ...job("parent"), children: times(5000, () => job("child")) });
    assert.deepEqual([await queue.getWaitingCount(), await queue.getWaitingChildrenCount()], [5000, 1]);
  },
  async clean(queue) {
    const count = Number(process.argv[2]);
    await addCompleted(queue, count);
    assert.equal((await queue.clean(0, 0, "completed")).length, count);
  },
  async getJobs(queue) {
    await queue.addBulk(times(50, () => ({ name: "job", data: text(0.1) })));
    assert.equal((await queue.getJobs()).filter((job) => job.data === text(0.1)).length, 50);
  },
};

for (const [name, run] of Object.entries(cases)) {
  const worker = new Worker(name, null, { connection, lockDuration: 3_600_000 });
  const start = performance.now();
  await run(new Queue(name, { connection }), () => worker.getNextJob(token, { block: false }));
  console.log(name, Math.round(performance.now() - start), "ms");
}
process.exit(0);
