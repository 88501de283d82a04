import assert from "node:assert/strict";
import { globalAgent } from "node:http";
import { test } from "node:test";
import { z } from "zod";
import { batchOf, call, declared, inState, newTopic, proxy, range, setEnv, stored, until } from "./support.js";

async function through(t, handle = (_, forward) => forward()) {
  const requests = [];
  const server = await proxy(t, (request, forward) => handle(request, forward, requests.push(request)));
  setEnv(t, { TERCET_URL: server.url });
  return Object.assign(server, { requests });
}
const payloads = async (of) => (await stored(of)).map((m) => m.payload);

test("10,000 concurrent sends share requests and connections, and keep their own results and headers", async (t) => {
  let most = 0;
  const jobs = newTopic();
  const server = await through(t, (_, forward) => {
    const name = globalAgent.getName({ host: "127.0.0.1", port: server.address().port });
    const sockets = [globalAgent.sockets[name] ?? [], globalAgent.freeSockets[name] ?? []].flat();
    most = Math.max(most, sockets.filter((socket) => !socket.destroyed).length);
    return forward();
  });
  const results = await Promise.all(range(10_000).map((n) => jobs.send(n, { headers: { "X-N": `ż${n}` } })));
  assert(most > 0 && most <= 32 && server.requests.length < 200, `${most} connections, ${server.requests.length} requests`);
  const all = await stored(jobs);
  assert.equal(all.length, 10_000);
  // A retry's ID is that of a duplicate, which leads to the stored message.
  const original = async (id) => (await call("GET", `/v1/topics/${jobs.name}/messages/${id}`)).duplicateOf;
  for (const m of all) {
    const { messageId } = results[m.payload];
    if (messageId !== m.messageId) assert.equal(await original(messageId), m.messageId);
    assert.equal(m.headers["x-n"], `ż${m.payload}`);
  }
});

test("a lone sender waits for no timer", async (t) => {
  const jobs = newTopic();
  t.mock.timers.enable({ apis: ["setTimeout"] });
  for (const n of range(3)) await jobs.send(n);
  t.mock.timers.reset();
  assert.deepEqual(await payloads(jobs), range(3));
});

test("batches keep to one durability and 3 MiB, and holds and large messages go alone", async (t) => {
  const [jobs, { requests }] = [await declared(), await through(t)];
  await Promise.all([
    ...range(9).map(() => jobs.send("x".repeat(900_000))),
    ...range(3).map(() => jobs.send("ALL", { headers: { "Tercet-Durability": "all" } })),
    ...range(3).map(() => jobs.send("ALONE", { headers: { "Vqs-Hold-Consumer-Group": "g" } })),
    ...range(3).map(() => jobs.send("ALONE".repeat(220_000))),
  ]);
  for (const { path, headers, body } of requests) {
    assert(body.length <= 3 << 20 && !(path.endsWith("/batch") && body.includes("ALONE")));
    assert.equal(headers["tercet-durability"] === "all", body.includes("ALL"));
  }
  assert.equal((await stored(jobs)).length, 18);
});

test("a batch whose response is lost is stored once and in order, and its retry is no first attempt", async (t) => {
  const jobs = newTopic();
  const { requests } = await through(t, (_, forward, n) => forward().then((reply) => n !== 2 && reply));
  await jobs.sendBatch(batchOf(1100));
  assert.deepEqual(requests.map((r) => r.headers["tercet-first-attempt"]), ["true", "true", undefined, "true"]);
  assert.deepEqual(await payloads(jobs), range(1100));
});

test("each message of a failed batch has its own outcome", async (t) => {
  const forbidden = { status: 403, body: JSON.stringify({ error: "no", code: "forbidden", outcome: "none" }) };
  await through(t, (_, forward, n) => (n === 1 ? forward() : n > 2 && forbidden));
  const { results } = await newTopic(z.number()).sendBatch([...batchOf(1001), { payload: "x" }]).catch((error) => error);
  assert.deepEqual([typeof results[0].messageId, results[500].outcome, results[1000].outcome], ["string", "unknown", "none"]);
  assert.match(results[1001].message, /schema/);
});

test("a batch has as many messages as the node allows, and fewer at a node that refuses them", async (t) => {
  const refusal = { status: 400, body: JSON.stringify({ error: "too many", code: "invalid_body", outcome: "none" }) };
  const [jobs, sizes] = [newTopic(), []];
  await jobs.send(0);
  await through(t, async ({ body }, forward, n) => {
    sizes.push(body.toString().match(/content-type/g).length);
    if (n === 1) return forward();
    if (sizes.at(-1) > 100) return refusal;
    const reply = await forward();
    delete reply.headers["tercet-batch-max"];
    return reply;
  });
  await jobs.sendBatch(batchOf(800));
  assert.deepEqual(sizes, [500, 300, 100, 100, 100]);
  assert.deepEqual(await payloads(jobs), [0, ...range(800)]);
});

test("a batch is split for a proxy's limit on size", async (t) => {
  const jobs = newTopic();
  await through(t, ({ body }, forward) => (body.length > 2000 ? { status: 413 } : forward()));
  await jobs.sendBatch(batchOf(120));
  assert.deepEqual(await payloads(jobs), range(120));
});

test("a batch fills a topic up to its depthMax, and goes on in order once there is room", async () => {
  const jobs = await declared();
  await call("PATCH", `/v1/topics/${jobs.name}`, { depthMax: 13 });
  const sending = jobs.sendBatch(batchOf(60));
  await until(async () => (await stored(jobs)).length === 13);
  await call("PATCH", `/v1/topics/${jobs.name}`, { depthMax: 60 });
  await sending;
  assert.deepEqual(await payloads(jobs), range(60));
});

test("an application's token reschedules and cancels a reminder", async (t) => {
  const jobs = await declared();
  setEnv(t, { TERCET_TOKEN: (await call("POST", "/v1/tokens", { name: jobs.name, scopes: ["publish", "receive"] })).secret });
  const state = async ({ messageId }, group = "g") => (await jobs.status(messageId, group)).state;
  const [moved, cancelled] = [await jobs.send(1, { delaySeconds: 600.5 }), await jobs.send(2, { deliverAt: new Date(Date.now() + 6e5) })];
  assert.deepEqual([await state(moved), await jobs.cancel(cancelled.messageId), await state(cancelled)], ["delayed", true, "unknown"]);
  assert.equal(await jobs.cancel(cancelled.messageId), false);
  assert(await jobs.reschedule(moved.messageId, new Date(Date.now() - 5000)));
  await inState(jobs, moved, "ready");
  assert.deepEqual([await jobs.cancel(moved.messageId), await state(moved, "other")], [false, "unknown"]);
  assert.equal(await state(await jobs.send(3, { deliverAt: new Date(Date.now() - 5000) })), "ready");
});

test("neither a lost cancellation nor an ambiguous state is reported as known", async (t) => {
  const jobs = newTopic();
  const { messageId } = await jobs.send(1, { delaySeconds: 600 });
  const finished = { status: 200, body: JSON.stringify({ state: "visible", groups: [{ group: "g", state: "finished" }] }) };
  await through(t, ({ method }, forward, n) => (method === "GET" ? finished : forward().then((reply) => n > 1 && reply)));
  await assert.rejects(jobs.cancel(messageId), { outcome: "unknown" });
  assert.equal((await jobs.status(messageId, "g")).state, "unknown");
});

test("a proxy that looks for a message's header gets it in a request of its own", async (t) => {
  const jobs = newTopic();
  await through(t, ({ headers }, forward) => (headers["x-api-key"] === "secret" ? forward() : { status: 403 }));
  await jobs.send(0, { headers: { "X-Api-Key": "secret" } });
  await jobs.sendBatch([1, 2].map((payload) => ({ payload, headers: { "X-Api-Key": "secret" } })));
  assert.deepEqual(await payloads(jobs), range(3));
});
