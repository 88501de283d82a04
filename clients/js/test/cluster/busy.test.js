// A worker with several job types whose slots are all in use.
import assert from "node:assert/strict";
import { request } from "node:http";
import { test } from "node:test";
import { batchOf, call, declared, groupOf, inState, listen, newTopic, proxy, range, setEnv, startProgram, startWorker, token, until, url } from "./support.js";

/** Starts a proxy that passes on the end of a poll, and counts the long polls in flight and the other receives. */
async function watchReceives(t, refuse = () => false) {
  const seen = { longPolls: 0, offers: [] };
  const node = await listen(t, (incoming, response) => {
    const { method, url: path, headers } = incoming;
    if (refuse(incoming)) return response.writeHead(501).end(JSON.stringify({ error: "no", code: "unsupported", outcome: "none" }));
    const upstream = request(url + path, { method, headers }, (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers)));
    incoming.pipe(upstream.on("error", () => response.destroy()));
    response.on("close", () => response.writableEnded || upstream.destroy());
    if (headers["tercet-wait-seconds"] === "0") seen.offers.push(path.split("/")[4]);
    if (headers["tercet-wait-seconds"] > 0) {
      seen.longPolls++;
      response.on("close", () => seen.longPolls--);
    }
  });
  setEnv(t, { TERCET_URL: node.url });
  return seen;
}

/** Returns a handler that runs until the test ends each of its jobs. */
function slowHandler(t, jobs) {
  const [ends, counts] = [[], []];
  let released = false;
  const release = () => ((released = true), ends.splice(0).forEach((end) => end()));
  t.after(release);
  const handler = jobs.handler("g", (_, { deliveryCount }) => {
    counts.push(deliveryCount);
    return released || new Promise((end) => ends.push(end));
  });
  return { ends, counts, release, handler };
}

test("a busy worker ends its polls, so another worker gets a new message's first delivery", async (t) => {
  const [exports, resets, seen] = [await declared(), await declared(), await watchReceives(t)];
  const { ends, handler } = slowHandler(t, exports);
  await exports.send(1);
  startWorker(t, [handler, resets.handler("g", () => assert.fail("the busy worker has it"))], { concurrency: 1 });
  await until(() => ends.length === 1 && seen.longPolls === 0);
  const sent = await resets.send(1);
  startProgram(t, `runWorker([topic("${resets.name}").handler("g", () => {})])`, { TERCET_URL: url });
  assert.equal((await inState(resets, sent, "acknowledged")).deliveries, 1);
  assert.deepEqual([ends.length, seen.longPolls], [1, 0]);
});

test("it hands back a message that arrived as its last slot was taken, without using up a delivery", async (t) => {
  const topics = [await declared({ maxDeliveries: 1 }), await declared({ maxDeliveries: 1 })];
  const slow = topics.map((jobs) => slowHandler(t, jobs));
  const sent = await Promise.all(topics.map((jobs) => jobs.send(1)));
  startWorker(t, slow.map(({ handler }) => handler), { concurrency: 1 });
  await until(() => slow.some(({ ends }) => ends.length === 1));
  const other = slow.findIndex(({ ends }) => ends.length === 0);
  await until(async () => (await groupOf(topics[other])).delivered === 1);
  await inState(topics[other], sent[other], "ready");
  slow.forEach(({ release }) => release());
  await inState(topics[other], sent[other], "acknowledged");
  assert.deepEqual(slow[other].counts, [1]);
});

test("where that is not supported, the message waits for the next slot, and is renewed", async (t) => {
  let handoffs = 0;
  await watchReceives(t, ({ headers }) => headers["vqs-experimental-handoff"] && ++handoffs);
  const topics = [await declared({ maxDeliveries: 1 }), await declared({ maxDeliveries: 1 })];
  const slow = topics.map((jobs) => slowHandler(t, jobs));
  const sent = await Promise.all(topics.map((jobs) => jobs.send(1)));
  const handlers = slow.map(({ handler }) => ({ ...handler, options: { visibilityTimeoutSeconds: 6 } }));
  startWorker(t, handlers, { concurrency: 1 });
  await until(() => handoffs > 0);
  const other = slow.findIndex(({ ends }) => ends.length === 0);
  const path = `/v1/topics/${topics[other].name}/messages/${sent[other].messageId}`;
  const leasedUntil = async () => (await call("GET", path)).groups[0].leasedUntil;
  const atFirst = await leasedUntil();
  await until(async () => (await leasedUntil()) > atFirst);
  slow.forEach(({ release }) => release());
  assert.deepEqual([(await inState(topics[other], sent[other], "acknowledged")).deliveries, handoffs], [1, 1]);
});

test("a message whose lease has ended before the handoff runs only in its next delivery", async (t) => {
  let handoffs = 0;
  const node = await proxy(t, async ({ headers }, forward) => {
    const reply = await forward();
    if (!headers["vqs-experimental-handoff"] || ++handoffs > 1) return reply;
    return { status: 409, body: JSON.stringify({ error: "the lease has expired", code: "lease_expired", outcome: "none" }) };
  });
  setEnv(t, { TERCET_URL: node.url });
  const topics = [await declared(), await declared()];
  const sent = await Promise.all(topics.map((jobs) => jobs.send(1)));
  let runs = 0;
  const run = () => (runs++, until(() => handoffs > 0));
  startWorker(t, topics.map((jobs) => jobs.handler("g", run)), { concurrency: 1 });
  await Promise.all(topics.map((jobs, i) => inState(jobs, sent[i], "acknowledged")));
  assert.equal(runs, 2);
});

test("it offers a free slot to the idle types first, seldom while a backlog is quick, and polls again once idle", async (t) => {
  const [exports, idle] = [await declared(), await Promise.all(range(10).map(() => declared()))];
  const seen = await watchReceives(t);
  const { ends, release, handler } = slowHandler(t, exports);
  await exports.sendBatch(batchOf(200));
  startWorker(t, [handler, ...idle.map((jobs) => jobs.handler("g", () => {}))], { concurrency: 1 });
  await until(() => ends.length === 1 && seen.longPolls === 0);
  const sent = await idle[9].send(1);
  ends.pop()();
  await until(() => ends.length === 1);
  await inState(idle[9], sent, "acknowledged");

  release();
  await until(async () => (await groupOf(exports)).acknowledged === 200);
  const offersToIdle = seen.offers.filter((name) => name !== exports.name).length;
  assert(offersToIdle < 200, `the idle types got ${offersToIdle} offers during 200 jobs`);
  await until(() => seen.longPolls === 11);
});

for (const receiveAhead of [false, true]) {
  test(`one suspect runs at a time among all types, with receiveAhead ${receiveAhead}`, async (t) => {
    const [first, second] = [await declared({ maxDeliveries: 2 }), await declared({ maxDeliveries: 2 })];
    const headers = { accept: "application/json", authorization: `Bearer ${token}`, "vqs-visibility-timeout-seconds": "1" };
    const [, suspect] = [await first.send(1), await second.send(2)];
    for (const { name } of [first, second]) await (await fetch(`${url}/api/v3/topic/${name}/consumer/g`, { method: "POST", headers })).text();
    await call("POST", `/v1/topics/${second.name}/groups/g/pause`);
    const { ends, release, handler } = slowHandler(t, first);
    startWorker(t, [handler, second.handler("g", () => {})], { receiveAhead });
    await until(() => ends.length === 1);
    await call("POST", `/v1/topics/${second.name}/groups/g/resume`);
    await inState(second, suspect, "waiting");
    await inState(second, await second.send(3), "acknowledged");
    release();
    await inState(second, suspect, "acknowledged");
  });
}

test("the other workers of a process pause while a message runs alone", async (t) => {
  const [first, second] = [await declared(), await declared()];
  const headers = { accept: "application/json", authorization: `Bearer ${token}`, "vqs-visibility-timeout-seconds": "1", "tercet-wait-seconds": "20" };
  await first.send(1);
  for (let expired = 0; expired < 4; expired++) await (await fetch(`${url}/api/v3/topic/${first.name}/consumer/g`, { method: "POST", headers })).text();
  const seen = await watchReceives(t);
  const { ends, release, handler } = slowHandler(t, first);
  const beside = [];
  startWorker(t, [second.handler("g", () => void beside.push(ends.length))]);
  startWorker(t, [handler], { concurrency: 1 });
  await until(() => ends.length === 1);
  const sent = await second.send(2);
  await until(() => seen.longPolls === 0 || beside.length > 0);
  release();
  await inState(second, sent, "acknowledged");
  assert.deepEqual(beside, [0]);
});

test("a handler whose group the manifest lacks waits, and the others run", async (t) => {
  const orders = await declared();
  await call("POST", "/v1/declarations", { declarations: [{ source: orders.name, topic: orders.name, groups: { g: {} } }] });
  const handler = orders.handler("g", () => {});
  const stop = startWorker(t, [handler]);
  await inState(orders, await orders.send(1), "acknowledged");
  await stop();
  const warn = t.mock.method(console, "warn", () => {});
  startWorker(t, [handler, orders.handler("renamed", () => {})], { concurrency: 1 });
  await until(() => warn.mock.calls.some((call) => call.arguments[0].includes("name: renamed, keepGroup: g")));
  await inState(orders, await orders.send(2), "acknowledged");
  assert.equal((await call("GET", `/v1/topics/${orders.name}/groups`)).groups.length, 1);
});

test("one worker's new groups all get the stored messages, and a kept group has its new name", async (t) => {
  t.mock.method(console, "warn", () => {});
  await watchReceives(t, (incoming) => incoming.url.endsWith("/consumer/late"));
  const orders = newTopic();
  const sent = await orders.send(1);
  startWorker(t, ["g0", "late"].map((name) => orders.handler(name, () => {})));
  await until(async () => (await orders.status(sent.messageId, "g0")).state === "acknowledged");
  assert.equal((await orders.status(sent.messageId, "late")).state, "ready");
  await call("POST", "/v1/declarations", { declarations: [{ source: orders.name, topic: orders.name, groups: { g0: {} }, aliases: { renamed: "g0" } }] });
  await until(async () => (await orders.status(sent.messageId, "renamed")).state === "acknowledged");
});
