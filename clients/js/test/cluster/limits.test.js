import assert from "node:assert/strict";
import { test } from "node:test";
import { call, newTopic, range, setEnv, stored } from "./support.js";

async function limitedTopic(t, limits) {
  const jobs = newTopic();
  setEnv(t, { TERCET_TOKEN: (await call("POST", "/v1/tokens", { name: jobs.name, scopes: ["publish"], limits })).secret });
  return jobs;
}

test("a token's rates only delay sends", async (t) => {
  const jobs = await limitedTopic(t, { requestsPerSecond: 5, burst: 1, bytesPerSecond: 30_000 });
  await Promise.all(range(500).map((n) => jobs.send(n)));
  assert.equal((await stored(jobs)).length, 500);
});

test("a message beyond the token's quota fails no other", async (t) => {
  const jobs = await limitedTopic(t, { bytesPerDay: 10_000 });
  const results = await Promise.all(range(20).map((n) => jobs.send(n === 5 ? "x".repeat(20_000) : n).catch((error) => error)));
  assert.deepEqual([results[5].code, results[5].outcome, (await stored(jobs)).length], ["quota_exceeded", "none", 19]);
});
