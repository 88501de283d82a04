// Each way to send stores what clients/testdata/options.json says.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import * as push from "../../../../clients/js/dist/esm/push.js";
import { call, flushOutbox, newTopic, pool, range, setHooks, stored, topic, transaction } from "./support.js";

const table = JSON.parse(readFileSync(new URL("../../../../clients/testdata/options.json", import.meta.url), "utf8"));
const PAYLOAD = { text: "é🙂", list: [1, null] };

/** Sends the message between others, whose payload is null. */
async function amongOthers(count, jobs, options) {
  const sends = range(count).map((n) => (n === 1 ? jobs.send(PAYLOAD, options) : jobs.send(null)));
  await Promise.allSettled(sends);
  await Promise.all(sends);
}

const ways = {
  "send": (jobs, options) => jobs.send(PAYLOAD, options),
  "send behind another": (jobs, options) => amongOthers(2, jobs, options),
  "send among others": (jobs, options) => amongOthers(5, jobs, options),
  "sendBatch": (jobs, options) => jobs.sendBatch([{ payload: null }, { payload: PAYLOAD, ...options }]),
  "sendInTransaction": (jobs, options) => transaction((tx) => jobs.sendInTransaction(tx, PAYLOAD, options)),
};

async function storedBy(jobs) {
  await call("PUT", `/v1/topics/${jobs.name}`, {});
  await flushOutbox(pool);
  const all = [...(await stored(jobs)), ...(await stored(jobs, "&state=delayed"))];
  return Promise.all(all.filter(({ payload }) => payload).map(async (message) => {
    const { payload, contentType, headers = {}, deploymentId, timestamp, expiresAt } = message;
    const { visibleAt = timestamp } = await call("GET", `/v1/topics/${jobs.name}/messages/${message.messageId}`);
    const until = (time) => Math.round((Date.parse(time) - Date.parse(timestamp)) / 1000);
    return { payload, contentType, headers, deploymentId, delaySeconds: until(visibleAt), retentionSeconds: until(expiresAt) };
  }));
}

for (const [entry, define] of Object.entries({ "a worker's topic": topic, "a pushed route's topic": push.topic })) {
  for (const row of table) {
    const { name, options, hook, stored: want, once } = row;
    test(`${entry} with ${name}`, async (t) => {
      if (hook) setHooks({ send: ({ headers }, next) => (Object.assign(headers, hook), next()) });
      t.after(() => setHooks({}));
      for (const [way, send] of Object.entries(ways)) {
        const [jobs, began] = [define(newTopic().name), performance.now()];
        const refused = row.refused && !(way === "sendInTransaction" && options.idempotencyKey === ""); // the row gets a random one
        if (refused) await assert.rejects(send(jobs, options), way);
        else for (let i = 0; i < (once ? 2 : 1); i++) await send(jobs, options);
        const got = await storedBy(jobs);
        const usual = { payload: PAYLOAD, contentType: "application/json", headers: {}, deploymentId: undefined };
        const message = { ...usual, delaySeconds: 0, ...want };
        if (way === "sendInTransaction") {
          const shortBy = message.delaySeconds - got[0]?.delaySeconds;
          if (shortBy > 0 && shortBy <= (performance.now() - began) / 1000) message.delaySeconds -= shortBy;
        }
        message.retentionSeconds ??= message.delaySeconds + 86_400;
        assert.deepEqual({ [way]: got }, { [way]: refused ? [] : [message] });
      }
    });
  }
}

test("each way of a pushed route's topic pins its messages to DEPLOYMENT_ID, unless they name another", async (t) => {
  process.env.DEPLOYMENT_ID = "blue";
  t.after(() => delete process.env.DEPLOYMENT_ID);
  const cases = [[push.topic, {}, "blue"], [push.topic, { deploymentId: "green" }, "green"], [topic, {}, undefined]];
  for (const [way, send] of Object.entries(ways)) {
    for (const [define, options, want] of cases) {
      const jobs = define(newTopic().name);
      await send(jobs, options);
      await push.flushOutbox(pool);
      assert.deepEqual([way, (await storedBy(jobs)).map((m) => m.deploymentId)], [way, [want]]);
    }
  }
});

test("the SDK's send and sendBatch store the same headers as a topic", async () => {
  const options = { delaySeconds: 599.5, debounce: { key: "東京" }, headers: { "X-Tenant": "Łódź" } };
  const topics = range(3).map(() => push.topic(newTopic().name));
  await topics[0].send(PAYLOAD, options);
  await push.send(topics[1].name, PAYLOAD, options);
  await push.sendBatch(topics[2].name, [{ payload: PAYLOAD, ...options }]);
  const [want, ...others] = await Promise.all(topics.map(storedBy));
  assert.deepEqual([want.length, ...others], [1, want, want]);
});
