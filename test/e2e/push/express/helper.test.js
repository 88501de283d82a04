// Tests the helper of `tercet init` against a node. TestInitHelper runs it in a copy of the Express example.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, afterEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import express from "express";
import { handleCallback, handleNodeCallback, receive, send, sendBatch } from "./lib/tercet.js";

const HOUR = 3600;
const DAY = 24 * HOUR;
const env = { ...process.env };
afterEach(() => {
  delete process.env.TERCET_PREVIEW;
  delete process.env.TERCET_WEBHOOK_SECRET;
  Object.assign(process.env, env);
});

const app = express();
const server = app.listen(0, "127.0.0.1");
await once(server, "listening");
after(() => server.close().closeAllConnections());

/** @type {(method: string, path: string, body?: object | string) => Promise<any>} */
async function call(method, path, body) {
  const headers = { authorization: `Bearer ${env.TERCET_TOKEN}`, "content-type": "application/json" };
  const response = await fetch(env.TERCET_URL + path, { method, headers, body: typeof body === "string" ? body : JSON.stringify(body) });
  const text = await response.text();
  assert(response.ok, text);
  return JSON.parse(text);
}

let routes = 0;

// push delivers one message to a handler, and returns "acknowledged" or the dead letter's error.
/** @type {(handler: import("@vercel/queue").MessageHandler, options?: object) => Promise<string>} */
async function push(handler, { prefix = "", body = '{"id": 1}', parsers = [], route = handleNodeCallback, ...settings } = {}) {
  const topic = `${prefix}t${++routes}`;
  app.post(`/${topic}`, parsers, route(handler));
  const url = `http://127.0.0.1:${server.address().port}/${topic}`;
  const secret = env.WEBHOOK_SECRET;
  await call("POST", "/v1/subscriptions", { topic, consumerGroup: "g", url, secret, maxDeliveries: 1, park: true, ...settings });
  const { messageId } = await call("POST", `/api/v3/topic/${topic}`, body);
  for (; ; await setTimeout(10)) {
    const group = await call("GET", `/v1/topics/${topic}/groups/g?rates=false`);
    if (group.acknowledged) return "acknowledged";
    if (group.parked) {
      const timeline = JSON.stringify(await call("GET", `/v1/topics/${topic}/messages/${messageId}`));
      return JSON.parse(/"HTTP (\\.|[^"])*"/.exec(timeline)[0]);
    }
  }
}

const never = () => assert.fail("the handler ran");
const kindsOfPush = [{}, { inlineBytesMax: 0 }, { type: "queue/v1beta" }];

test("each kind of push is handled, or says that it is no JSON", async () => {
  for (const kind of kindsOfPush) {
    assert.equal(await push((order) => assert.deepEqual(order, { id: 1 }), kind), "acknowledged");
    assert.match(await push(never, { ...kind, body: "text" }), /cannot be read as JSON/);
  }
});

test("an error has its message, cause and place", async () => {
  const fetching = async () => {
    await fetch(env.CLOSED_URL);
  };
  assert.match(await push(fetching), /^HTTP 500: TypeError: fetch failed; cause: .*ECONNREFUSED.* \(at helper.test.js:\d+\)$/);
  const circular = new Error("loop");
  circular.cause = circular;
  for (const [error, want] of [
    [{ code: 42 }, /: { code: 42 }$/],
    [{ message: "no row" }, /: no row$/],
    [undefined, /: undefined$/],
    ["100% \ud800\ndone", /: 100% +done$/],
    [circular, /: Error: loop \(at/],
    [new AggregateError([new Error("first")]), /cause: Error: first/],
    [new Error("é".repeat(999), { cause: "ü".repeat(999) }), /: Error: é+…; cause: ü+… \(at helper.test.js:\d+\)$/],
  ]) {
    assert.match(await push(() => Promise.reject(error)), want);
  }
});

test("a wrong variable is named, and no handler runs", async () => {
  for (const [name, value, want] of [
    ["WEBHOOK_SECRET", "", /401: .*no valid TERCET_WEBHOOK_SECRET/],
    ["WEBHOOK_SECRET", "whsec_", /401: .*no valid TERCET_WEBHOOK_SECRET/],
    ["WEBHOOK_SECRET", "whsec_" + "A".repeat(32), /401: .*not signed/],
    ["TERCET_TOKEN", env.PUBLISH_TOKEN, /TERCET_TOKEN: the token needs the scope receive/],
    ["TERCET_TOKEN", "", /TERCET_TOKEN: .*token/],
    ["TERCET_URL", "", /set TERCET_URL/],
    ["TERCET_URL", env.CLOSED_URL, /TERCET_URL: .*ECONNREFUSED/],
    ["TERCET_PREVIEW", "", /TERCET_PREVIEW is empty/],
  ]) {
    Object.assign(process.env, env, { [name]: value });
    const kinds = value === env.CLOSED_URL ? kindsOfPush.slice(0, 1) : kindsOfPush; // each is retried for 5 s
    for (const kind of kinds) assert.match(await push(never, kind), want);
  }
  await assert.rejects(send("orders", 1), /TERCET_PREVIEW is empty/);
});

test("a body parser before the route is named", async () => {
  assert.match(await push(never, { parsers: [express.json()] }), /before express.json/);
  assert.equal(await push(() => {}, { parsers: [express.raw({ type: "*/*" })] }), "acknowledged");
  const restored = { parsers: [express.json()], body: '{"id":1}' };
  assert.match(await push(never, { ...restored, secret: "whsec_" + "A".repeat(32) }), /401: .*not signed/);
  process.env.WEBHOOK_SECRET = "";
  assert.match(await push(never, { parsers: [express.json()] }), /401: .*no valid TERCET_WEBHOOK_SECRET/);
});

test("a preview uses only its own topics", async () => {
  assert.match(await push(never, { prefix: "preview__pr-1__" }), /421: TERCET_PREVIEW is not set/);
  for (const [name, prefix] of Object.entries(JSON.parse(env.PREFIXES))) {
    process.env.TERCET_PREVIEW = name;
    assert.match(await push(never), /421/);
    assert.match(await push(never, { prefix: "preview__pr-12__" }), /421/);
    assert.equal(await push((_, { topicName }) => assert.match(topicName, /^t\d+$/), { prefix }), "acknowledged");
    await send("jobs", name);
    await sendBatch("jobs", [{ payload: name }]);
    assert.equal((await call("GET", `/v1/topics/${prefix}jobs`)).stored, 2);
    assert((await receive("jobs", "g", (got, { topicName }) => assert.deepEqual([got, topicName], [name, "jobs"]))).ok);
  }
});

test("a delayed message has its default retention after it is due", async () => {
  for (const [settings, options, want] of [
    [null, { delaySeconds: 2 * DAY }, 3 * DAY],
    [{}, { delaySeconds: 60 }, DAY + 60],
    [{}, { delaySeconds: 60, retentionSeconds: 120 }, 120],
    [{}, { delaySeconds: 7 * DAY }, 8 * DAY],
    [{ retentionDefaultSeconds: 5 * DAY }, { delaySeconds: 60 }, 5 * DAY + 60],
    [{ retentionMaxSeconds: 2 * DAY }, { delaySeconds: 1.5 * DAY }, 2.5 * DAY],
    [{}, { delaySeconds: 30 * DAY }, 31 * DAY],
    [{ retentionDefaultSeconds: 5 * DAY }, { delaySeconds: 30 * DAY }, 35 * DAY],
  ]) {
    const topic = `t${++routes}`;
    if (settings) await call("PUT", `/v1/topics/${topic}`, settings);
    for (const { messageId } of [await send(topic, 1, options), ...(await sendBatch(topic, [{ payload: 1, ...options }]))]) {
      const message = await call("GET", `/v1/topics/${topic}/messages/${messageId}`);
      assert.equal((Date.parse(message.expiresAt) - Date.parse(message.publishedAt)) / 1000, want, JSON.stringify([settings, options]));
    }
  }
});

test("debounce replaces the waiting message, and keeps other headers", async () => {
  const options = { delaySeconds: HOUR, headers: { "x-user": "ada" }, debounce: { key: "document 7", maxWaitSeconds: DAY } };
  const first = await send("edits", 1, options);
  const [last] = await sendBatch("edits", [{ payload: 2, ...options }]);
  assert.equal((await call("GET", `/v1/topics/edits/messages/${first.messageId}`)).replacedBy, last.messageId);
  const { headers } = await call("GET", `/v1/topics/edits/messages/${last.messageId}`);
  assert.deepEqual([headers["x-user"], headers["tercet-debounce-max-wait-seconds"]], ["ada", String(DAY)]);
  await assert.rejects(send("edits", 3, { ...options, debounce: { key: undefined } }), /debounce.key/);
  await assert.rejects(send("edits", 3, { debounce: { key: "k" } }), /needs a delay/);
});

test("keys of any text are the same in a send and a batch", async () => {
  const show = ({ messageId }) => call("GET", `/v1/topics/cities/messages/${messageId}`);
  const plain = ["Łódź", "Köln", "東京 😀"];
  for (const key of [...plain, "Łódź ", "a\r\nb", "ż".repeat(999)]) {
    const options = { delaySeconds: HOUR, debounce: { key } };
    const first = await send("cities", 1, options);
    const [last] = await sendBatch("cities", [{ payload: key, ...options }]);
    assert.equal((await show(first)).replacedBy, last.messageId, key);
    if (plain.includes(key)) assert.equal((await show(last)).headers["tercet-debounce-key"], key);
  }
  assert.equal((await call("GET", "/v1/topics/cities")).delayed, 6);
  await sendBatch("once", [{ payload: "żółw", idempotencyKey: "Łódź" }, { payload: 2 }]);
  await send("once", 3, { idempotencyKey: "Łódź" });
  const got = [];
  await receive("once", "g", (payload) => void got.push(payload), { limit: 10 });
  assert.deepEqual(got, ["żółw", 2]);
  await assert.rejects(sendBatch("once", [{ payload: 1, idempotencyKey: "Ł\r\nx: y" }]), /line break/);
});

test("TERCET_WEBHOOK_SECRET comes before WEBHOOK_SECRET", async () => {
  process.env.TERCET_WEBHOOK_SECRET = "whsec_" + "A".repeat(32);
  assert.match(await push(never), /not signed with the application's TERCET_WEBHOOK_SECRET/);
  Object.assign(process.env, { TERCET_WEBHOOK_SECRET: env.WEBHOOK_SECRET, WEBHOOK_SECRET: "for another service" });
  assert.equal(await push(() => {}), "acknowledged");
});

test("routes take the arguments of the SDK's", async () => {
  const event = (handler) => async (req, res) => {
    const request = new Request("http://localhost", { method: "POST", headers: req.headers, body: req, duplex: "half" });
    const response = await handleCallback(handler)({ request });
    res.status(response.status).json(await response.json());
  };
  const plain = (handler) => ({ method, headers, body }, res) =>
    handleNodeCallback(handler)({ method, headers, body }, { status: (code) => res.status(code) });
  for (const options of [{ route: event }, { route: plain, parsers: [express.json()], body: '{"id":1}' }]) {
    assert.equal(await push((order) => assert.equal(order.id, 1), options), "acknowledged");
    assert.match(await push(never, { ...options, secret: "whsec_" + "A".repeat(32) }), /sign/);
  }
});
