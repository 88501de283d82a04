// The concurrency key, the handoff and the hold of the unmodified @vercel/queue client, through a follower.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { BufferTransport, ConcurrencyCoalescedPendingError, QueueClient } from "queue-newest";
import { advance, client, collect, gate, HandlerError, nodes } from "./cluster.mjs";

const node = nodes.at(-1);
const queue = client(node);
const keyed = { experimental_concurrencyKey: "account 7" };
const handOff = () => ({ afterSeconds: 0, experimental_handoff: true });

async function api(method, path, body) {
  const response = await fetch(new URL(path, node.url), { method, body: body && JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${text}`);
  return JSON.parse(text);
}

const createGroup = (topic, settings) => api("PUT", `/v1/topics/${topic}/groups/g`, { settings });

async function reaches(topic, counter, count) {
  while ((await api("GET", `/v1/topics/${topic}/groups/g?rates=false`))[counter] < count);
}

const acknowledged = (topic, count) => reaches(topic, "acknowledged", count);

// subscribe pushes a topic to the SDK's callback handler.
async function subscribe(t, topic, settings, handler, options) {
  const callback = new QueueClient({ region: "iad1", resolveBaseUrl: () => new URL(node.url), token: "any", deploymentId: null }).handleCallback(handler, options);
  const server = createServer(async (req, res) => {
    const response = await callback(new Request("http://app/", { method: "POST", headers: req.headers, body: req, duplex: "half" }));
    res.writeHead(response.status).end(await response.text());
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  await api("POST", "/v1/subscriptions", { topic, consumerGroup: "g", url: `http://127.0.0.1:${server.address().port}/`, ...settings });
}

test("pushed messages with one concurrency key are coalesced into the running handler", async (t) => {
  const started = gate();
  const sent = gate();
  const runs = [];
  await subscribe(t, "pushed-key", {}, async (payload, metadata) => {
    runs.push([payload, metadata.experimental_coalesced]);
    started.open();
    await sent.opened;
  }, { experimental_maxCoalescedReruns: 3 });
  await queue.send("pushed-key", 0, keyed);
  await started.opened;
  await queue.sendBatch("pushed-key", [1, 2, 3, 4].map((payload) => ({ payload, ...keyed })));
  await reaches("pushed-key", "returned", 4); // coalesced messages wait for the acknowledgement that covers them
  sent.open();
  await acknowledged("pushed-key", 5);
  assert.deepEqual(runs, [[0, undefined], [0, { rerun: 1, coalescedCount: 4 }]]);
});

test("without re-runs the acknowledgement is refused, and the redelivery covers the coalesced messages", async () => {
  for (const payload of [0, 1, 2]) await queue.send("polled-key", payload, keyed);
  const refusals = [];
  const got = await collect(queue, "polled-key", "g", { retry: (error) => refusals.push(error) && { afterSeconds: 0 } });
  assert.deepEqual(got.map((m) => [m.payload, m.metadata.deliveryCount]), [[0, 1], [0, 2]]);
  assert.ok(refusals[0] instanceof ConcurrencyCoalescedPendingError);
  assert.deepEqual(refusals.map((error) => error.coalescedCount), [2]);
});

test("an ordered group retries a key's message before it delivers the next", async () => {
  await createGroup("ordered", { ordered: true });
  const headers = (key) => ({ "Tercet-Key": key });
  await queue.send("ordered", "a1", { headers: headers("a") });
  await queue.sendBatch("ordered", ["a2", "b1"].map((payload) => ({ payload, headers: headers(payload[0]) })));
  await queue.receive("ordered", "g", () => Promise.reject(new HandlerError()), { retry: () => ({ afterSeconds: 0 }) });
  const got = (await collect(queue, "ordered", "g")).map((m) => m.payload);
  assert.deepEqual([got.slice(0, 2).sort(), got.slice(2)], [["a1", "b1"], ["a2"]]);
});

test("handoffs do not count against maxDeliveries", async () => {
  await createGroup("polled-handoff", { maxDeliveries: 3 });
  await queue.send("polled-handoff", "job");
  for (let n = 0; n < 5; n++) {
    const result = await queue.receive("polled-handoff", "g", () => Promise.reject(new HandlerError()), { retry: handOff });
    assert.ok(result.ok);
  }
  const [{ metadata }] = await collect(queue, "polled-handoff", "g");
  assert.deepEqual([metadata.deliveryCount, metadata.experimental_handoffCount], [6, 5]);
});

for (const [name, settings] of Object.entries({ inline: {}, routed: { inlineBytesMax: 0 } })) {
  test(`a ${name} push is handed off more often than maxDeliveries`, async (t) => {
    const topic = `${name}-handoff`;
    const counts = [];
    await subscribe(t, topic, { maxDeliveries: 3, ...settings }, async (_, metadata) => {
      if (counts.push(metadata.experimental_handoffCount ?? 0) <= 5) throw new HandlerError();
    }, { retry: handOff });
    await queue.send(topic, "job");
    await acknowledged(topic, 1);
    assert.deepEqual(counts, [0, 1, 2, 3, 4, 5]);
  });
}

test("a held message is not pushed, unless its sender releases it or goes away", async (t) => {
  const pushed = [];
  await subscribe(t, "held", {}, async (payload, metadata) => void pushed.push([payload, metadata.deliveryCount]));
  const hold = async (payload) => (await queue.send("held", payload, { experimental_hold: { consumerGroup: "g" } })).experimental_held;
  let seen;
  await (await hold("consumed")).consume(async (payload, metadata) => void (seen = [payload, metadata.deliveryCount]));
  assert.deepEqual(seen, ["consumed", 1]);
  await (await hold("released")).release();
  await acknowledged("held", 2);
  await hold("abandoned");
  await advance(node, 31, 0);
  await acknowledged("held", 3);
  assert.deepEqual(pushed, [["released", 2], ["abandoned", 2]]);
});

test("a hold for an unknown group of a topic with a subscription is refused", async (t) => {
  await subscribe(t, "mistyped", {}, async () => {});
  await assert.rejects(queue.send("mistyped", "x", { experimental_hold: { consumerGroup: "gg" } }), { name: "BadRequestError" });
});

test("a key that is not ASCII is the same in send and sendBatch", async () => {
  await createGroup("accented", { ordered: true });
  const headers = { "Tercet-Key": "café" };
  await queue.send("accented", 1, { headers });
  await queue.sendBatch("accented", [{ payload: 2, headers }]);
  const { busiest } = await api("GET", "/v1/topics/accented/groups/g/keys");
  assert.deepEqual(busiest.map((k) => [k.key, k.ready]), [["café", 2]]);
});

test("a send says why it is not held", async () => {
  await createGroup("not-held", { maxConcurrency: 2 });
  const send = (options) => queue.send("not-held", "x", { experimental_hold: { consumerGroup: "g" }, ...options });
  const first = await send({ idempotencyKey: "1", ...keyed });
  assert.ok(first.experimental_held);
  assert.deepEqual((await send({ idempotencyKey: "1" })).experimental_notHeld, { reason: "duplicate", originalMessageId: first.messageId });
  assert.deepEqual((await send(keyed)).experimental_notHeld, { reason: "coalesced" });
  assert.ok((await send()).experimental_held);
  assert.deepEqual((await send()).experimental_notHeld, { reason: "concurrency_limited" });
});

test("a large message is held", async () => {
  const binary = client(node, { transport: new BufferTransport() });
  const { experimental_held: held } = await binary.send("held-large", Buffer.alloc(3 << 20), { experimental_hold: { consumerGroup: "g" } });
  assert.deepEqual(await collect(binary, "held-large", "g"), []);
  await held.consume(async (payload) => assert.equal(payload.length, 3 << 20));
  await acknowledged("held-large", 1);
});
