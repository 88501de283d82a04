import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { batchOf, call, closedURL, declared, groupOf, inState, newTopic, range, startProgram, startWorker, until } from "./support.js";
import { proxy, setEnv } from "./support.js";

describe("a worker", { concurrency: true }, () => {
  test("runs forty job types within its limits, and a backlog starves none", async (t) => {
    const topics = await Promise.all(range(40).map(() => declared()));
    const running = [];
    const seen = new Set();
    let most = 0;
    const handlers = topics.map((jobs, i) => jobs.handler("g", async () => {
      most = Math.max(most, running.push(i));
      assert(running.filter((other) => other === 1).length <= 1);
      await (i < 2 ? jobs.send(0) : setImmediate()); // these two backlogs never end
      running.splice(running.indexOf(i), 1);
      seen.add(i);
    }, i === 1 ? { concurrency: 1 } : {}));
    for (const jobs of topics.slice(0, 2)) await jobs.sendBatch(batchOf(50));
    const stop = startWorker(t, handlers, { concurrency: 3 });
    await until(() => most >= 3);
    await Promise.all(topics.map((jobs) => jobs.send(0)));
    await until(() => seen.size === 40);
    await stop();
    assert.deepEqual([most, running], [3, []]);
  });

  test("gives back a waiting message at a stop, without using up a delivery", async (t) => {
    const topics = [await declared({ maxDeliveries: 1 }), await declared({ maxDeliveries: 1 })];
    const sent = await Promise.all(topics.map((jobs) => jobs.send(1)));
    let running, finish;
    const handlers = topics.map((jobs, i) => jobs.handler("g", () => new Promise((resolve) => ([running, finish] = [i, resolve]))));
    const stop = startWorker(t, handlers, { concurrency: 1 });
    await until(() => finish);
    const [other, message] = [topics[1 - running], sent[1 - running]];
    await until(async () => (await groupOf(other)).delivered === 1);
    const stopped = stop();
    await inState(other, message, "ready");
    finish();
    await stopped;
    startWorker(t, [other.handler("g", () => {})]);
    await inState(other, message, "acknowledged");
  });

  test("cancels a handler at its time limit, and records that", async (t) => {
    const jobs = await declared();
    const options = { timeoutSeconds: 0.05, retry: () => ({ afterSeconds: 600 }) };
    startWorker(t, [jobs.handler("g", (_, { signal }) => once(signal, "abort"), options)]);
    assert.match((await inState(jobs, await jobs.send(1), "waiting")).lastError, /time limit of 0.05 s/);
  });

  test("exits when all its slots are stuck", async (t) => {
    const jobs = await declared({ maxDeliveries: 1 });
    await jobs.sendBatch(batchOf(3));
    const handler = `topic("${jobs.name}").handler("g", () => new Promise(() => {}), { timeoutSeconds: 0.05 })`;
    const worker = startProgram(t, `runWorker([${handler}], { concurrency: 2 })`);
    assert.equal(await worker.status, 1);
    assert.match(worker.output, /all slots .* are stuck/);
    const { parked, ready } = await groupOf(jobs);
    assert.deepEqual([parked, ready], [2, 1]);
  });

  for (const [when, before] of [["at once", ""], ["after other work", "await new Promise((resolve) => setTimeout(resolve, 20));"]]) {
    test(`runs jobs once if they block ${when}, for longer than a lease in all`, async (t) => {
      const jobs = await declared();
      await jobs.sendBatch(batchOf(10));
      const handle = `async (n) => { ${before} Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000); console.log(n); }`;
      const worker = startProgram(t, `runWorker([topic("${jobs.name}").handler("g", ${handle}, { visibilityTimeoutSeconds: 6 })])`);
      await until(() => groupOf(jobs).then((group) => group.acknowledged === 10 || group.redelivered));
      assert.equal((await groupOf(jobs)).redelivered, 0, worker.output);
    });
  }

  test("gives a handler the headers, the key and a schedule's due time", async (t) => {
    const jobs = await declared();
    const seen = {};
    startWorker(t, [jobs.handler("g", (name, context) => (seen[name] = { ...context }))]);
    await jobs.send("sent", { key: "Łódź", headers: { "X-City": "東京" } });
    await call("PUT", `/v1/schedules/${jobs.name}`, { topic: jobs.name, cron: "0 0 29 2 *", body: '"tick"' });
    await call("POST", `/v1/schedules/${jobs.name}/run`, {});
    await until(() => seen.sent && seen.tick);
    assert.deepEqual([seen.sent.key, seen.sent.headers["x-city"], seen.sent.dueAt], ["Łódź", "東京", undefined]);
    assert(Math.abs(seen.tick.dueAt - seen.tick.createdAt) < 60_000 && seen.tick.signal instanceof AbortSignal);
  });

  test("has a health check, and finishes its job after SIGTERM", async (t) => {
    const [jobs, idle, health] = [await declared(), newTopic(), await closedURL(t)];
    const worker = startProgram(t, `runWorker(
      ["${jobs.name}", "${idle.name}"].map((name) => topic(name).handler("g", () => new Promise((end) => process.stdin.on("data", end)))),
      { healthPort: ${new URL(health).port}, onStop: () => console.log("flushed") })`);
    const { messageId } = await jobs.send(1);
    const state = await until(() => fetch(health).then((response) => response.json()).then((body) => body.running && body, () => false));
    assert.deepEqual(state, { status: "ok", running: 1, stuck: 0, connected: true });
    worker.child.kill("SIGTERM");
    await until(async () => (await fetch(health)).status === 503);
    worker.child.stdin.write("\n");
    assert.deepEqual([await worker.status, (await jobs.status(messageId, "g")).state], [0, "acknowledged"]);
    assert(worker.output.includes("flushed") && !worker.output.includes(jobs.name), worker.output);
  });
});

test("without a quorum, the health check passes and gives the node's reason", async (t) => {
  const unready = { status: 503, headers: { "content-type": "text/plain" }, body: "no quorum\n" };
  const [jobs, healthPort] = [await declared(), Number(new URL(await closedURL(t)).port)];
  let heal;
  let healed = new Promise((resolve) => (heal = resolve));
  const node = await proxy(t, ({ path }, forward) => (path === "/readyz" && healed ? unready : Promise.resolve(healed).then(forward)));
  setEnv(t, { TERCET_URL: node.url });
  startWorker(t, [jobs.handler("g", () => {})], { healthPort });
  const health = () => fetch(`http://127.0.0.1:${healthPort}`).then(async (r) => ({ code: r.status, ...(await r.json()) }), () => ({}));
  const { code, connected, reason } = await until(() => health().then((report) => report.reason && report));
  assert.deepEqual([code, connected, reason], [200, false, `${new URL(node.url).host} is not ready: no quorum`]);
  healed = heal();
  await until(() => health().then((report) => report.connected && !report.reason));
});
