// Tests the sender and the worker of `tercet init` against a node. TestInitWorkerOptions runs it in a copy of the example.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { afterEach, test } from "node:test";
import { describe } from "../../../../../clients/js/build/modules/describe.js";
import { receive } from "../../../../../clients/js/build/modules/receive.js";
import { consume } from "./lib/tercet/consume.js";
import { send } from "./lib/tercet/send.js";

const url = process.env.TERCET_URL;
afterEach(() => (process.env.TERCET_URL = url));

const show = async (path) => (await fetch(`${url}/v1/topics/${path}`)).json();

// take runs a worker for a number of deliveries, and returns their payloads.
async function take(topic, count, handler = () => {}, options = {}) {
  const stop = new AbortController();
  const payloads = [];
  const counting = (payload, metadata) => {
    if (payloads.push(payload) === count) stop.abort();
    return handler(payload, metadata);
  };
  await consume(topic, "g", counting, { ...options, signal: stop.signal });
  return payloads;
}

async function mockNode(t, respond) {
  const server = createServer((_, response) => respond(response)).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  process.env.TERCET_URL = `http://127.0.0.1:${server.address().port}`;
}

test("more handlers than a batch has, and messages of any size", async () => {
  const sent = ["ż".repeat(5 << 20), ...Array.from({ length: 249 }, (_, i) => "x".repeat(i * 100))];
  await Promise.all(sent.map((payload) => send("many", payload)));
  const finish = [];
  const together = () => new Promise((resolve) => finish.push(resolve) === 250 && finish.forEach((f) => f()));
  assert.deepEqual((await take("many", 250, together, { concurrency: 500 })).sort(), sent.sort());
  assert.equal((await show("many/groups/g")).acknowledged, 250);
});

test("debounce keys of any text", async () => {
  for (const key of ["Łódź", "Łódź ", "a\nb", "ż".repeat(999)]) {
    const options = { delaySeconds: 600, debounce: { key } };
    const [first, last] = [await send("edits", 1, options), await send("edits", 2, options)];
    assert.equal((await show(`edits/messages/${first.messageId}`)).replacedBy, last.messageId);
  }
  assert.equal((await show("edits")).delayed, 4);
});

test("a deployment is pinned on request", async () => {
  await send("pinned", 1);
  await send("pinned", 2, { deploymentId: "dpl_2" });
  assert.deepEqual(await take("pinned", 1, undefined, { deploymentId: "dpl_2" }), [2]);
});

test("retry decides, and may itself fail or ask for too long", async () => {
  for (const [topic, retry, state] of [
    ["dropped", () => ({ acknowledge: true }), "acknowledged"],
    ["late", () => ({ afterSeconds: 200_000 }), "returned"],
    ["broken", () => assert.fail("retry"), "returned"],
  ]) {
    await send(topic, 1);
    await take(topic, 1, () => assert.fail("handler"), { retry });
    assert.equal((await show(`${topic}/groups/g`))[state], 1, topic);
  }
});

test("a stopping worker releases the message of a handler that ignores its signal", async () => {
  await send("stuck", 1);
  await take("stuck", 1, () => new Promise(() => {}), { shutdownTimeoutSeconds: 0 });
  assert.equal((await show("stuck/groups/g")).inflight, 0);
});

test("a wrong setting is named", async () => {
  await assert.rejects(take("t", 1, undefined, { concurrency: NaN }), /concurrency/);
  await assert.rejects(take("t", 1, undefined, { visibilityTimeoutSeconds: 9999 }), /Visibility/);
  await assert.rejects(take(undefined, 1), /topic/);
  await assert.rejects(send("t", undefined), /JSON/);
  await assert.rejects(send("a b", 1), { code: "invalid_name", outcome: "none" });
  process.env.TERCET_URL = "localhost:7301";
  await assert.rejects(take("t", 1), /TERCET_URL/);
});

test("a refusal has an unknown outcome after a lost response, and causes a failover", async (t) => {
  let requests = 0;
  const refusal = JSON.stringify({ error: "no", code: "forbidden", outcome: "none" });
  await mockNode(t, (response) => (requests++ ? response.writeHead(403).end(refusal) : response.destroy()));
  await assert.rejects(send("t", 1), { code: "forbidden", outcome: "unknown" });

  const first = process.env.TERCET_URL;
  await mockNode(t, (response) => response.writeHead(400).end(JSON.stringify({ error: "no", code: "misdirected_host", outcome: "none" })));
  process.env.TERCET_URL += `,${first}`;
  const code = () => send("t", 1).catch((error) => error.code);
  assert.deepEqual([await code(), await code()].sort(), ["forbidden", "misdirected_host"]);
});

test("a damaged batch gives messages or a retryable error", async (t) => {
  await send("frames", 1);
  const real = await fetch(`${url}/api/v3/topic/frames/consumer/g`, { method: "POST", headers: { accept: "application/vnd.tercet.batch" } });
  const batch = Buffer.from(await real.arrayBuffer());
  const group = { topic: "frames", name: "g", leaseSeconds: 60 };
  const poll = { count: 1, waitSeconds: 0, ahead: false, stop: t.signal, onLeft() {} };
  let body;
  await mockNode(t, (response) => response.end(body));
  for (let at = 1; at < batch.length; at++) {
    body = batch.subarray(0, at);
    await assert.rejects(receive(group, poll), { retryable: true });
    body = Buffer.from(batch).fill(0x80, at - 1);
    assert(await receive(group, poll).then(({ messages }) => messages.length === 1, (error) => error.retryable));
  }
});

test("anything thrown is described within the limit", () => {
  const circular = new Error("loop");
  circular.cause = circular;
  for (const [error, want] of [
    [undefined, /^undefined$/],
    [{ code: 42 }, /^{ code: 42 }$/],
    [circular, /^Error: loop \(at options.test.js:\d+\)$/],
    [new Error("é".repeat(999), { cause: "😀".repeat(999) }), /^Error: é+…; cause: 😀+… \(at options.test.js:\d+\)$/u],
  ]) {
    assert.match(describe(error), want);
    assert(Buffer.byteLength(describe(error)) <= 1024);
  }
});
