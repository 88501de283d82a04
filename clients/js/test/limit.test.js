import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { send } from "tercet-queue/push";
import { Limit } from "../build/modules/limit.js";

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
