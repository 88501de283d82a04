import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { send } from "tercet-queue/push";
import { TercetError } from "../build/modules/client.js";
import { Limit } from "../build/modules/limit.js";
import { retry } from "../build/modules/retry.js";

test("requests wait behind others that succeed, and give up behind others that time out", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const run = (outcome) => {
    const limit = new Limit(1);
    const request = () => Promise.resolve().then(() => (now += 6000)).then(outcome);
    return Promise.all(Array.from({ length: 5 }, () => limit.run(request).catch((error) => error.outcome ?? error.message)));
  };
  assert.deepEqual(await run(() => "sent"), Array(5).fill("sent"));
  assert.deepEqual(await run(() => assert.fail("silent")), ["silent", "silent", "silent", "none", "none"]);
});

/** Returns a call whose first attempt fails, and whose retry then waits behind the requests `ahead`, with 100 ms left. */
async function queuedRetry(t, ahead) {
  let now = 0;
  t.mock.method(performance, "now", () => (now += 0.001));
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const limit = new Limit(1);
  const refusal = Object.assign(new TercetError("no leader"), { code: "no_leader", outcome: "none" });
  let tries = 0;
  const request = async () => (tries > 1 ? "sent" : ((now += 14_900), Promise.reject(refusal)));
  const call = retry(15, (attempts) => (tries++, limit.run(request, attempts))).catch((error) => error.code);
  for (const other of ahead) limit.run(() => other).catch(() => {});
  while (tries < 2) {
    t.mock.timers.tick(10);
    await setImmediate();
  }
  return { call, limit };
}

test("a retry gives up at its deadline behind a later call that gets no response", async (t) => {
  let fail;
  const { call, limit } = await queuedRetry(t, [new Promise((_, reject) => (fail = reject))]);
  t.mock.timers.tick(100);
  assert.equal(await Promise.race([call, setImmediate("still waiting")]), "no_leader");
  fail(new Error("silent"));
  assert.equal(await limit.run(async () => "the place is free"), "the place is free");
});

test("a retry keeps its turn behind calls that succeed", async (t) => {
  const finish = [];
  const { call } = await queuedRetry(t, [0, 1].map(() => new Promise((resolve) => finish.push(resolve))));
  finish[0]();
  await setImmediate();
  t.mock.timers.tick(100);
  finish[1]();
  assert.equal(await call, "sent");
});

test("a pushed application's sends use its fetch, 32 at a time, and a hung one gives up its place", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const { mock } = t.mock.method(globalThis, "fetch", () => new Promise(() => {}));
  for (let i = 0; i < 100; i++) send("t", i);
  for (const want of [32, 64]) {
    do await setImmediate();
    while (mock.callCount() < want);
    assert.equal(mock.callCount(), want);
    t.mock.timers.tick(5000);
  }
});
