// A worker that receives ahead.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { runWorker, topic } from "tercet-queue";
import { consume } from "tercet-queue/consume";
import { batchOf, declared, groupOf, proxy, range, setEnv, startProgram, startWorker, until, url } from "./support.js";

/** Notes the size of the largest receive. */
async function watchReceives(t) {
  const seen = { most: 0 };
  const node = await proxy(t, ({ headers }, forward) => {
    seen.most = Math.max(seen.most, Number(headers["vqs-max-messages"] ?? 0));
    delete headers["tercet-wait-seconds"]; // this proxy would not pass on the end of a long poll
    return forward();
  });
  setEnv(t, { TERCET_URL: node.url });
  return seen;
}

/** Returns a handler whose jobs are quick, except that the 300th runs until `release`. */
function quickThenSlow(t, jobs) {
  const state = { handled: [], blocked: false };
  const released = new Promise((resolve) => (state.release = resolve));
  t.after(state.release);
  state.handler = jobs.handler("g", async (n, { deliveryCount }) => {
    assert.equal(deliveryCount, 1);
    if (state.handled.push(n) !== 300) return;
    state.blocked = true;
    await released;
  });
  return state;
}

for (const [name, settings, receiveAhead, expected, handle = () => {}] of [
  ["by default", {}, undefined, true],
  ["not if it is switched off", {}, false, false],
  ["not for slow jobs", {}, undefined, false, () => setTimeout(30)],
  ["not in a fair group", { fair: true }, undefined, false],
  ["not with few deliveries", { maxDeliveries: 4 }, undefined, false],
  ["in any group if it is switched on", { fair: true }, true, true],
]) {
  test(`it receives ahead: ${name}`, async (t) => {
    const jobs = await declared(settings);
    await jobs.sendBatch(batchOf(expected ? 500 : 60));
    const seen = await watchReceives(t);
    startWorker(t, [jobs.handler("g", handle)], { concurrency: 2, receiveAhead });
    await until(async () => (await groupOf(jobs)).depth === 0);
    assert.equal(seen.most > 2, expected);
  });
}

test("the option is true or false", async () => {
  const options = { receiveAhead: 10, signal: AbortSignal.abort() };
  await assert.rejects(runWorker([topic("t").handler("g", () => {})], options), /receiveAhead must be true or false/);
  await assert.rejects(consume("t", "g", () => {}, options), /receiveAhead must be true or false/);
});

test("it receives more than it has slots, runs each job once, and keeps to its limits", async (t) => {
  const topics = [await declared({ maxDeliveries: 1 }), await declared({ maxDeliveries: 1 })];
  await Promise.all(topics.map((jobs) => jobs.sendBatch(batchOf(1000))));
  const [seen, handled, running, most] = [await watchReceives(t), [[], []], [0, 0], { all: 0, first: 0 }];
  const handlers = topics.map((jobs, i) => jobs.handler("g", async (n) => {
    running[i]++;
    Object.assign(most, { all: Math.max(most.all, running[0] + running[1]), first: Math.max(most.first, running[0]) });
    await (n % 50 === 0 && setTimeout(1));
    running[i]--;
    handled[i].push(n);
  }, { concurrency: i === 0 ? 2 : 4 }));
  startWorker(t, handlers, { concurrency: 4, receiveAhead: true });
  await until(() => handled.flat().length >= 2000);
  assert.deepEqual(handled.map((all) => all.sort((a, b) => a - b)), [range(1000), range(1000)]);
  assert(seen.most > 4 && most.all <= 4 && most.first <= 2, JSON.stringify([seen, most]));
});

for (const [settings, receiveAhead] of [[{}, true], [{}, undefined], [{ fair: true }, undefined]]) {
  test(`a backlog of quick jobs starves no other type: ${JSON.stringify({ ...settings, receiveAhead })}`, async (t) => {
    const [quick, other, order] = [await declared(), await declared(settings), []];
    await Promise.all([quick.sendBatch(batchOf(5000)), other.sendBatch(batchOf(20))]);
    const handlers = [quick, other].map((jobs) => jobs.handler("g", () => void order.push(jobs)));
    startWorker(t, handlers, { concurrency: 1, receiveAhead });
    await until(() => order.filter((jobs) => jobs === other).length === 20);
    assert(order.lastIndexOf(other) < 2500, `${order.lastIndexOf(other)} jobs ran before the other type's last`);
  });
}

test("behind a slow job, it hands its buffer to an idle worker without using up a delivery", async (t) => {
  const jobs = await declared({ maxDeliveries: 1 });
  await jobs.sendBatch(batchOf(600));
  const busy = quickThenSlow(t, jobs);
  startWorker(t, [busy.handler], { concurrency: 1, receiveAhead: true });
  await until(() => busy.blocked);
  startProgram(t, `runWorker([topic("${jobs.name}").handler("g", () => {})])`, { TERCET_URL: url });
  await until(async () => (await groupOf(jobs)).acknowledged === 599);
  assert.equal(busy.handled.length, 300);
  busy.release();
});

test("a stop gives the buffer back", async (t) => {
  const [jobs, handled] = [await declared({ maxDeliveries: 1 }), new Set()];
  await jobs.sendBatch(batchOf(1000));
  const options = { concurrency: 2, receiveAhead: true };
  const stop = startWorker(t, [jobs.handler("g", (n) => void (handled.add(n).size === 500 && stop()))], options);
  await until(() => handled.size >= 500);
  await stop();
  startWorker(t, [jobs.handler("g", (n) => void handled.add(n))], options);
  await until(async () => (await groupOf(jobs)).acknowledged === 1000);
  assert.equal(handled.size, 1000);
});
