import assert from "node:assert/strict";
import { test } from "node:test";
import { Limit } from "../dist/esm/limit.js";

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
