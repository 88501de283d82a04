// Runs the steps in its arguments: fill a queue with jobs in every state, dump all of them, or finish them and print their names.
import { FlowProducer, Queue, Worker } from "bullmq";

const connection = { url: process.env.VALKEY_URL };
const queue = new Queue("jobs", { connection });
const worker = new Worker("jobs", null, { connection, lockDuration: 3_600_000 });
const token = "token";
const hour = 3_600_000;

async function start(name, options) {
  await queue.add(name, { name }, options);
  return worker.getNextJob(token, { block: false });
}

async function fill() {
  await (await start("completed")).moveToCompleted({ result: "ünï" }, token, false);
  await (await start("failed")).moveToFailed(new Error("no"), token, false);
  await (await start("backoff", { attempts: 2, backoff: hour })).moveToFailed(new Error("later"), token, false);
  const active = await start("active");
  await active.updateProgress({ percent: 40 });
  await active.log("started");
  await queue.add("waiting", { text: "x".repeat(1_000_000) }, { deduplication: { id: "once" } });
  await queue.add("delayed", {}, { delay: hour });
  await queue.add("prioritized", {}, { priority: 5 });
  await queue.upsertJobScheduler("scheduled", { every: hour, startDate: Date.now() + hour }, { name: "scheduled" });
  await new FlowProducer({ connection }).add({ name: "parent", queueName: "jobs", children: [{ name: "child", queueName: "jobs" }] });
  await queue.pause();
}

async function dump() {
  for (const state of ["waiting", "active", "delayed", "prioritized", "waiting-children", "completed", "failed"]) {
    for (const job of await queue.getJobs([state])) {
      const { logs } = await queue.getJobLogs(job.id);
      console.log(state, job.name, JSON.stringify({ ...job.toJSON(), logs }).replace(/x{1000,}/, (run) => run.length));
    }
  }
  console.log(await queue.isPaused(), await queue.getDeduplicationJobId("once"), await queue.getJobSchedulers());
}

async function finish() {
  await queue.resume();
  await queue.removeJobScheduler("scheduled");
  await queue.promoteJobs();
  await queue.retryJobs();
  // The active job's lock was copied too, so its token is still valid.
  for (let job = (await queue.getActive())[0]; job; job = await worker.getNextJob(token, { block: false })) {
    await job.moveToCompleted(null, token, false);
    console.log(job.name);
  }
}

for (const step of process.argv.slice(2)) {
  await { fill, dump, finish }[step]();
  console.log("---");
}
process.exit(0);
