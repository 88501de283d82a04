// These also run with cells, through a neighbouring region and on the gateway, which has no message keys.
import assert from "node:assert/strict";
import { test } from "node:test";
import { topic } from "tercet-queue";
import { batchOf, newTopic, proxy, range, setEnv, startWorker, until, url } from "./support.js";

const { SEND_URL = url, WITHOUT_KEYS } = process.env;

test("through lost responses, each message is stored once, a refused one fails alone, and keys keep their order", async (t) => {
  const jobs = topic("anywhere");
  let requests = 0;
  setEnv(t, { TERCET_URL: (await proxy(t, (_, forward) => forward().then((reply) => ++requests % 3 && reply), SEND_URL)).url });
  const results = await Promise.allSettled(range(251).map((n) => jobs.send(n, n === 250 ? { retentionSeconds: 1 } : {})));
  assert.deepEqual(results.flatMap((result) => result.reason?.code ?? []), ["invalid_header"]);
  await jobs.sendBatch(range(250).map((n) => ({ payload: 250 + n, key: WITHOUT_KEYS ? undefined : `k${n % 5}` })));
  process.env.TERCET_URL = url;
  const got = [];
  startWorker(t, [jobs.handler("g", (n) => got.push(n))], { concurrency: 1 });
  await until(() => new Set(got).size === 500);
  assert.equal(got.length, 500);
  for (const key of range(5)) assert.deepEqual(got.filter((n) => n >= 250 && n % 5 === key), range(50).map((i) => 250 + 5 * i + key));
});

test("twenty stops of a busy worker leave no message leased, and repeat none", async (t) => {
  const jobs = newTopic();
  const got = [];
  t.mock.method(console, "warn", () => {});
  await jobs.sendBatch(batchOf(1000));
  const handlerWith = (then) => [jobs.handler("g", (n) => then(got.push(n)), { visibilityTimeoutSeconds: 3600 })];
  for (const round of range(20)) {
    const last = got.length + 1 + round;
    await new Promise((resolve) => {
      const stop = startWorker(t, handlerWith((count) => count === last && (round % 2 ? resolve(stop()) : setTimeout(() => resolve(stop())))));
    });
  }
  startWorker(t, handlerWith(() => {}), { concurrency: 200 });
  await until(() => got.length >= 1000);
  assert.deepEqual(got.sort((a, b) => a - b), range(1000));
});
