// What happens to the requests in flight when their node goes silent. Each node is a proxy for the same cluster.
import assert from "node:assert/strict";
import { test } from "node:test";
import * as push from "tercet-queue/push";
import { batchOf, call, declared, groupOf, inState, listen, newTopic, proxy, range, setEnv } from "./support.js";
import { startProgram, startWorker, stored, until } from "./support.js";

const never = () => new Promise(() => {});
const refusal = (status, code) => ({ status, body: JSON.stringify({ error: code, code, outcome: "none" }) });

/** Starts two nodes, of which the first responds to no probe. It returns each one's other requests. */
async function twoNodes(t, first = never, second = (_, forward) => forward()) {
  const seen = [[], []];
  const urls = await Promise.all([first, second].map(async (handle, i) => {
    const node = await proxy(t, (request, forward) => {
      if (request.path === "/readyz") return i === 0 ? never() : forward();
      seen[i].push(request);
      return handle(request, forward);
    });
    return node.url;
  }));
  setEnv(t, { TERCET_URL: urls.join(",") });
  return seen;
}

function signal() {
  let give;
  return Object.assign(new Promise((resolve) => (give = resolve)), { give });
}

const senders = {
  "a topic": { send: (jobs, n) => jobs.send(n), sendBatch: (jobs, batch) => jobs.sendBatch(batch) },
  "the push helper": { send: ({ name }, n) => push.send(name, n), sendBatch: ({ name }, batch) => push.sendBatch(name, batch) },
};

for (const [sender, { send, sendBatch }] of Object.entries(senders)) {
  test(`${sender} copies a batch that a silent node has stored, with its keys and in order`, async (t) => {
    const jobs = newTopic();
    const [first, second] = await twoNodes(t, (_, forward) => forward().then(never));
    await sendBatch(jobs, batchOf(600));
    assert.deepEqual((await stored(jobs)).map((m) => m.payload), range(600));
    const [original, copy, ...later] = [...first, ...second].map((r) => r.headers["tercet-first-attempt"]);
    assert.deepEqual([original, copy, new Set(later)], ["true", undefined, new Set(["true"])]);
  });

  test(`${sender} takes a slow node's success while the copies fail`, async (t) => {
    const failed = { status: "failed", statusCode: 503, code: "cell_unavailable", error: "down", retryable: true };
    const inPart = { status: 207, body: JSON.stringify({ results: [{ status: "sent", messageId: "m" }, failed] }) };
    for (const [act, reply, want] of [
      [(jobs) => send(jobs, 0), refusal(503, "cell_unavailable"), [0]],
      [(jobs) => sendBatch(jobs, batchOf(2)), inPart, [0, 1]],
    ]) {
      const [jobs, copied] = [newTopic(), signal()];
      await twoNodes(t, (_, forward) => copied.then(forward), () => (copied.give(), reply));
      const results = [await act(jobs)].flat();
      assert(results.every(({ messageId }) => messageId));
      assert.deepEqual((await stored(jobs)).map((m) => m.payload), want);
    }
  });
}

test("a copy's refusal has an unknown outcome", async (t) => {
  await twoNodes(t, never, () => refusal(403, "forbidden"));
  await assert.rejects(newTopic().send(1), { code: "forbidden", outcome: "unknown" });
  await twoNodes(t, never, () => refusal(403, "forbidden"));
  await assert.rejects(push.send("t", 1), { name: "TypeError", message: "fetch failed" });
});

test("a reschedule is not copied, because its first request could undo a later one", async (t) => {
  const [jobs, left] = [await declared(), signal()];
  const { messageId } = await jobs.send(1, { delaySeconds: 60 });
  const [, second] = await twoNodes(t, (_, forward) => left.then(forward));
  const rescheduled = jobs.reschedule(messageId, 120);
  await jobs.send(2).then(left.give);
  assert(await rescheduled);
  assert.deepEqual(second.map(({ method }) => method), ["POST"]);
});

test("copies do not wait for the limit on connections", async (t) => {
  const [first, second] = await twoNodes(t);
  await Promise.all(range(32).map((n) => newTopic().send(n)));
  assert.equal(first.length, 32);
  assert(second.every(({ headers }) => !headers["tercet-first-attempt"]));
});

test("a refusal that every node would give does not move the client", async (t) => {
  const jobs = newTopic();
  const [, second] = await twoNodes(t, (_, forward) => forward());
  await assert.rejects(jobs.send(1, { retentionSeconds: 1 }), { code: "invalid_header" });
  await jobs.send(2);
  assert(second.every(({ headers }) => !headers["tercet-first-attempt"]));
});

test("the push helper hands back what a left receive still brings", async (t) => {
  const [jobs, polled] = [await declared({ maxDeliveries: 1 }), signal()];
  const sent = await jobs.send(1);
  await twoNodes(t, (_, forward) => polled.then(forward));
  assert.equal((await push.receive(jobs.name, "g", () => {}, { visibilityTimeoutSeconds: 3600 })).ok, true);
  const late = await jobs.send(2);
  polled.give();
  await until(async () => (await groupOf(jobs)).delivered === 2);
  await Promise.all([inState(jobs, sent, "acknowledged"), inState(jobs, late, "ready")]);
});

test("a pushed route's acknowledgement is copied, although the silent node has applied it", async (t) => {
  const jobs = newTopic();
  const secret = (process.env.TERCET_WEBHOOK_SECRET = `whsec_${"A".repeat(32)}`);
  const [, second] = await twoNodes(t, ({ method }, forward) => forward().then((reply) => (method === "DELETE" ? never() : reply)));
  const handle = push.handleNodeCallback(() => {});
  const status = signal();
  const { url } = await listen(t, (req, res) => handle(req, res).then(() => status.give(res.statusCode)));
  await call("POST", "/v1/subscriptions", { topic: jobs.name, consumerGroup: "g", url, secret });
  await call("POST", `/api/v3/topic/${jobs.name}`, 1);
  assert.deepEqual([await status, second.at(-1).method], [200, "DELETE"]);
});

test("a worker polls the next node, and stops although the silent one never responds", async (t) => {
  const jobs = await declared();
  const sent = await jobs.send(1);
  await twoNodes(t);
  const warn = t.mock.method(console, "warn", () => {});
  const stop = startWorker(t, [jobs.handler("g", () => {})]);
  await inState(jobs, sent, "acknowledged");
  await stop();
  assert.equal(warn.mock.callCount(), 0);
});

test("a sender's process ends while its probes have no response", async (t) => {
  const follower = (reply) => ({ ...reply, headers: { ...reply.headers, "tercet-role": "follower; cluster=1" } });
  const [first, second] = [await proxy(t, (_, forward) => forward().then(follower)), await proxy(t, never)];
  const code = `const jobs = topic("${newTopic().name}");
    jobs.send(1).then(() => jobs.send(2)).then(() => setImmediate(() => console.log(process.getActiveResourcesInfo())))`;
  const sender = startProgram(t, code, { TERCET_URL: `${first.url},${second.url}` });
  assert.equal(await sender.status, 0);
  assert.doesNotMatch(sender.output, /Timeout|TCPSocket/);
});
