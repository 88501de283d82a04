// Each error code is treated as clients/testdata/errors.json says.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { readFrames } from "../../build/modules/frames.js";
import { sendRows } from "../../build/modules/outbox-send.js";
import { batchOf, cappedTopic, newTopic, proxy, range, setEnv } from "./support.js";

const table = JSON.parse(readFileSync(new URL("../../../testdata/errors.json", import.meta.url), "utf8"));

/** Gives each row its own topic, whose first requests get `refusals(row)`. `check` also gets each request's size. */
async function forEachCode(t, refusals, check) {
  const topics = new Map();
  const node = await proxy(t, ({ path, body }, forward) => {
    const { replies, sizes } = topics.get(path.split("/")[4]);
    sizes.push(path.endsWith("/batch") ? readFrames(body, () => {}).length : 1);
    return replies.shift() ?? forward();
  });
  setEnv(t, { TERCET_URL: node.url });
  await Promise.all(table.map(async (row) => {
    const [jobs, sizes] = [newTopic(), []];
    topics.set(jobs.name, { replies: refusals(row), sizes });
    await check(row, jobs, sizes);
  }));
}

const asResponse = ({ code, status, outcome }) => ({ status, body: JSON.stringify({ error: "no", code, outcome, hint: "try this" }) });

function asResult({ code, status }, ...others) {
  const failed = { status: "failed", statusCode: status, code, error: "no", hint: "try this", retryable: status >= 500 || status === 429 };
  return { status: 200, body: JSON.stringify({ results: [failed, ...others] }) };
}

function assertEnd({ code, outcome }, isFinal, result) {
  const got = result instanceof Error ? [result.code, result.outcome, result.hint, result.retryable] : "sent";
  assert.deepEqual([code, got], [code, isFinal ? [code, outcome, "try this", false] : "sent"]);
}

for (const [how, refusal] of [["response", asResponse], ["result", asResult]]) {
  test(`a lone message is refused by its ${how}`, (t) => forEachCode(t, (row) => [refusal(row)], async (row, jobs) => {
    assertEnd(row, row.message === "final", await jobs.send(1).catch((error) => error));
  }));

  test(`an outbox row is refused by its ${how}`, (t) => forEachCode(t, (row) => [refusal(row)], async (row, { name }) => {
    const { sent, refused, failure } = await sendRows(name, outboxRows(1));
    const want = row.relay === "refused" ? [1, undefined] : [0, row.code];
    assert.deepEqual([row.code, sent, refused.size, failure?.code], [row.code, [], ...want]);
  }));
}

test("one message of a batch is refused", (t) => {
  return forEachCode(t, (row) => [asResult(row, { status: "sent", messageId: "m" })], async (row, jobs) => {
    const results = await jobs.sendBatch(batchOf(2)).catch((error) => error.results);
    assertEnd(row, row.message === "final", results[0]);
    assert.deepEqual(results[1], { messageId: "m" });
  });
});

test("a batch is refused as a whole", (t) => forEachCode(t, (row) => [asResponse(row)], async (row, jobs, sizes) => {
  const results = await jobs.sendBatch(batchOf(4)).catch((error) => error.results);
  assert.deepEqual([row.code, sizes], [row.code, { retried: [4, 4], split: [4, 2, 2], final: [4] }[row.batch]]);
  for (const result of results) assertEnd(row, row.batch === "final", result);
}));

test("a batch of outbox rows is refused as a whole", (t) => forEachCode(t, (row) => [asResponse(row)], async (row, { name }) => {
  // A call ends after 2 s, and the relay goes on with the other rows.
  let [sent, refused, failure] = [0, 0];
  while (sent + refused < 4 && !failure) {
    const outcome = await sendRows(name, outboxRows(4).slice(sent + refused));
    [sent, refused, failure] = [sent + outcome.sent.length, refused + outcome.refused.size, outcome.failure];
  }
  const want = row.batch === "split" ? [4, 0] : [0, row.relay === "refused" ? 4 : 0];
  assert.deepEqual([row.code, sent, refused], [row.code, ...want]);
}));

test("the cluster's hint reaches a lone send and a batch", async () => {
  const [jobs, options] = [await cappedTopic(), { delaySeconds: 8 * 86_400 }];
  await assert.rejects(jobs.send(1, options), { hint: /docs\/http/ });
  const { results } = await jobs.sendBatch([{ payload: 1 }, { payload: 2, ...options }]).catch((error) => error);
  assert.match(results[1].hint, /docs\/http/);
});

function outboxRows(count) {
  return range(count).map((id) => ({ id, headers: JSON.stringify({ "vqs-idempotency-key": `k${id}` }), body: Buffer.from("1"), age: 0 }));
}
