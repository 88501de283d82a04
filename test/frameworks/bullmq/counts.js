// Fills queues of BullMQ or Bull, as the argument says, and prints their own counts for ../jobqueues_test.go. It also checks that Bull
// Board shows them, and can retry a job.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createBullBoard } from "@bull-board/api";
import { BullAdapter } from "@bull-board/api/bullAdapter";
import { BullMQAdapter } from "@bull-board/api/bullMQAdapter";
import { ExpressAdapter } from "@bull-board/express";
import Bull from "bull";
import { FlowProducer, Queue, Worker } from "bullmq";
import express from "express";

const url = process.env.VALKEY_URL;
const connection = { url };
const hour = 3_600_000;
const start = Date.now();
/** The options of a job that was added some hours ago. */
const aged = (hours, options) => ({ timestamp: start - hours * hour, ...options });

async function fillBullMQ() {
  const open = (name, prefix = "bull") => new Queue(name, { connection, prefix });
  const [mail, paused, ranked, stack, late, retried, flow, limited] = [open("mail"), open("paused", "{app}:jobs"), ...["ranked", "stack", "late", "retried", "flow", "limited"].map((name) => open(name))];
  const take = (queue, limiter) => new Worker(queue.name, null, { connection, lockDuration: hour, limiter }).getNextJob("token", { block: false });
  const run = async (queue, options) => (await queue.add("job", {}, options), take(queue));

  await (await run(mail)).moveToCompleted(null, "token", false);
  for (let i = 0; i < 3; i++) await (await run(mail)).moveToFailed(new Error("no"), "token", false);
  await (await run(mail, { attempts: 2, backoff: hour })).moveToFailed(new Error("later"), "token", false);
  await run(mail);
  await mail.add("job", {}, { delay: hour });
  await mail.addBulk(Array.from({ length: 800 }, () => ({ name: "job", opts: aged(2) })));
  await mail.add("job", {}, { priority: 1 });

  await paused.add("job", {}, aged(3));
  await paused.pause();
  await paused.add("job", {});
  for (const [priority, hours] of [[1, 1], [5, 4], [5, 1], [2_000_000, 2]]) await ranked.add("job", {}, aged(hours, { priority }));
  for (const hours of [5, 4, 3, 2, 1]) await stack.add("job", {}, aged(hours, { lifo: true }));
  // A job begins to wait when its delay ends. Taking the first job promotes the second.
  await late.add("job", {}, aged(30, { delay: 28 * hour }));
  await late.add("job", {}, aged(30, { delay: 29 * hour }));
  await take(late);
  // These two were added long ago, but have only just begun to wait.
  const failed = await run(retried, aged(9));
  await failed.moveToFailed(new Error("no"), "token", false);
  await failed.retry();
  await new FlowProducer({ connection }).add({ name: "parent", queueName: "flow", opts: aged(9), children: [{ name: "child", queueName: "flow" }] });
  await (await take(flow)).moveToCompleted(null, "token", false);
  await limited.addBulk([1, 2].map(() => ({ name: "job", opts: aged(1) })));
  await take(limited, { max: 1, duration: hour });

  const rows = [[mail, 2], [paused, 3], [ranked, 4], [stack, 5], [late, 1], [retried], [flow], [limited, 1]];
  return Promise.all(rows.map(async ([queue, hours]) => {
    const { waiting, prioritized, active, delayed, failed } = await queue.getJobCounts();
    return { adapter: new BullMQAdapter(queue), name: queue.qualifiedName, paused: await queue.isPaused(), waiting: waiting + prioritized, running: active, delayed, failed, hours };
  }));
}

async function fillBull() {
  const open = (name, prefix = "bull") => new Bull(name, url, { prefix, settings: { lockDuration: hour } });
  const [mail, paused, ranked, retried] = [open("mail"), open("paused:eu", "app"), open("ranked"), open("retried")];
  const run = async (queue, options) => (await queue.add({}, options), queue.getNextJob());

  await (await run(mail)).moveToCompleted(null, false, true);
  for (let i = 0; i < 3; i++) await (await run(mail)).moveToFailed(new Error("no"));
  await run(mail);
  await mail.add({}, { delay: hour });
  await mail.addBulk(Array.from({ length: 50 }, () => ({ data: {}, opts: aged(2) })));
  await paused.add({}, aged(3));
  await paused.pause();
  await paused.add({});
  for (const [priority, hours] of [[5, 4], [1, 1]]) await ranked.add({}, aged(hours, { priority }));
  const failed = await run(retried, aged(9));
  await failed.moveToFailed(new Error("no"));
  await failed.retry();

  return Promise.all([[mail, 2], [paused, 3], [ranked, 4], [retried]].map(async ([queue, hours]) => {
    const { active, delayed, failed } = await queue.getJobCounts();
    return { adapter: new BullAdapter(queue), name: `${queue.keyPrefix}:${queue.name}`, paused: await queue.isPaused(), waiting: await queue.getWaitingCount(), running: active, delayed, failed, hours };
  }));
}

/** Retries one failed job of the queue mail in Bull Board. */
async function useBullBoard([mail]) {
  const serverAdapter = new ExpressAdapter();
  createBullBoard({ queues: [mail.adapter], serverAdapter });
  const server = express().use(serverAdapter.getRouter()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const call = async (path, method) => {
    const response = await fetch(`http://127.0.0.1:${server.address().port}/${path}`, { method });
    const text = await response.text();
    assert.ok(response.ok, `${path}: ${response.status} ${text}`);
    return path.startsWith("api/") && text ? JSON.parse(text) : text;
  };
  const failedPage = async () => (await call("api/queues?activeQueue=mail&status=failed")).queues[0];
  assert.match(await call(""), /<div id="root"/);
  assert.ok((await call("api/redis/stats")).version);
  const { counts, jobs } = await failedPage();
  assert.deepEqual([counts.active, counts.delayed, counts.failed, jobs.length], [mail.running, mail.delayed, mail.failed, mail.failed]);
  await call(`api/queues/mail/${jobs[0].id}/retry`, "PUT");
  const after = (await failedPage()).counts;
  Object.assign(mail, { failed: after.failed, waiting: after.waiting + (after.prioritized ?? 0) });
  assert.equal(mail.failed, counts.failed - 1);
}

const rows = await { bullmq: fillBullMQ, bull: fillBull }[process.argv[2]]();
await useBullBoard(rows);
for (const row of rows) console.log("queue", JSON.stringify({ ...row, adapter: undefined, since: row.hours && (start - row.hours * hour) / 1000 }));
console.log("counted all");
