// The Queue class of the unmodified @vercel/queue client, whose messages follow the current deployment.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempDisposable, readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { BufferTransport, PayloadTooLargeError, Queue } from "queue-newest";
import { advance, client, collect, HandlerError, nodes } from "./cluster.mjs";

const node = nodes.at(-1);

/** @param {string | null} deploymentId @param {import("queue-newest").QueueOptions} [options] */
const queueOf = (deploymentId, options) => new Queue({ region: "iad1", resolveBaseUrl: () => new URL(node.url), token: "any", deploymentId, ...options });

/** @param {import("queue-newest").QueueReceiver} queue @param {string} topic */
const payloads = async (queue, topic) => (await collect(queue, topic, "g")).map((m) => m.payload);

/** @param {string} method @param {string} path @param {object} [body] */
async function api(method, path, body) {
  const response = await fetch(new URL(path, node.url), { method, body: body && JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${text}`);
  return JSON.parse(text);
}

/** @param {string} topic @param {number} count */
async function acknowledged(topic, count) {
  while ((await api("GET", `/v1/topics/${topic}/groups?rates=false`)).groups[0].acknowledged < count);
}

/**
 * Starts a deployment, whose handler adds "ID ran PAYLOAD" to runs, and returns its URL.
 * @param {import("node:test").TestContext} t @param {string} id @param {string[]} runs
 */
async function deploy(t, id, runs) {
  const callback = queueOf(id).handleCallback(async (payload) => void runs.push(`${id} ran ${payload}`));
  const server = createServer(async (req, res) => {
    const response = await callback(new Request("http://app/", { method: "POST", headers: req.headers, body: req, duplex: "half" }));
    res.writeHead(response.status).end(await response.text());
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

test("the next deployment polls what follows, and leaves what is pinned", async () => {
  const [old, next] = [queueOf("dpl_1"), queueOf("dpl_2")];
  await old.send("polled", "single", { idempotencyKey: "once" });
  await next.send("polled", "repeated", { idempotencyKey: "once" });
  await old.sendBatch("polled", [{ payload: "batched" }]);
  await queueOf("dpl_1", { routing: "pin" }).send("polled", "pinned");
  assert.deepEqual(await payloads(client(node, { deploymentId: "dpl_1" }), "polled"), ["pinned"]);
  await client(node, { deploymentId: "dpl_1" }).send("polled", "pinned too");
  assert.deepEqual(await payloads(next, "polled"), ["single", "batched"]);
  assert.deepEqual(await payloads(queueOf("dpl_1", { routing: "pin" }), "polled"), ["pinned too"]);
  await acknowledged("polled", 4);
});

test("a retry follows too", async () => {
  await queueOf("dpl_1").send("retried", "job");
  await queueOf("dpl_1").receive("retried", "g", () => Promise.reject(new HandlerError()), { retry: () => ({ afterSeconds: 0 }) });
  assert.deepEqual((await collect(queueOf("dpl_2"), "retried", "g")).map((m) => m.metadata.deliveryCount), [2]);
});

test("a receive by ID finds a message with either routing", async () => {
  for (const sender of [queueOf("dpl_1"), queueOf("dpl_2", { routing: "pin" })]) {
    for (const routing of ["follow", "pin"]) {
      const { messageId } = await sender.send("by-id", "job");
      assert.deepEqual(await queueOf("dpl_2", { routing }).receive("by-id", "g", async () => {}, { messageId }), { ok: true });
    }
  }
  await acknowledged("by-id", 4);
});

test("a sender finishes the message that it holds", async () => {
  const sent = await queueOf("dpl_1").send("held", "job", { experimental_hold: { consumerGroup: "g" } });
  await sent.experimental_held.consume(async () => {});
  await acknowledged("held", 1);
});

test("the guide's options work, and a client without a deployment gets what follows", async () => {
  const guide = await readFile(new URL("../../../docs/moving-from-vercel-queues.md", import.meta.url), "utf8");
  const [, options] = /new Queue\((\{.*?\n\})\);/s.exec(guide);
  const queue = new Queue(new Function("process", `return ${options}`)({ env: { TERCET_URL: node.url } }));
  await queue.send("guide", 1);
  assert.deepEqual(await payloads(queue, "guide"), [1]);
  await queue.send("guide", 2);
  await client(node).send("guide", 3);
  assert.deepEqual(await payloads(queueOf(null, { routing: "pin" }), "guide"), [2, 3]);
});

test("a message above the limit is a PayloadTooLargeError", async () => {
  await assert.rejects(queueOf("dpl_1", { transport: new BufferTransport() }).send("large", Buffer.alloc((100 << 20) + 1)), PayloadTooLargeError);
});

for (const type of ["queue/v2beta", "queue/v1beta"]) {
  const name = type.slice(-6);

  test(`with one URL, ${type} pushes what follows`, async (t) => {
    const [topic, runs] = [`one-${name}`, []];
    await queueOf("dpl_1").send(topic, "job");
    await api("POST", "/v1/subscriptions", { topic, consumerGroup: "g", type, url: await deploy(t, "dpl_2", runs) });
    await acknowledged(topic, 1);
    assert.deepEqual(runs, ["dpl_2 ran job"]);
  });

  test(`with a URL per deployment, ${type} pushes what follows to the last one applied`, async (t) => {
    const [topic, runs] = [`each-${name}`, []];
    const [first, second] = [`${name}_1`, `${name}_2`];
    const urls = { [first]: await deploy(t, first, runs), [second]: await deploy(t, second, runs) };
    const trigger = { type, topic, ...(name === "v1beta" && { consumer: "g" }) };
    await using dir = await mkdtempDisposable(join(tmpdir(), "follow-"));
    await writeFile(join(dir.path, "vercel.json"), JSON.stringify({ functions: { "api/job.js": { experimentalTriggers: [trigger] } } }));
    /** @param {string[]} args */
    const tercet = async (...args) => (await promisify(execFile)(process.env.TERCET_BINARY, [...args, "--server", node.url], { cwd: dir.path })).stdout;
    /** @param {string} id */
    const apply = async (id) => {
      await writeFile(join(dir.path, "tercet.yaml"), JSON.stringify({ source: topic, vercel: [{ app: urls[id], deploymentId: id, maxDeliveries: 5 }] }));
      assert.doesNotMatch(await tercet("apply", "-f", "tercet.yaml", "--prune"), /tercet-follow/);
    };

    await apply(first);
    await queueOf(first).send(topic, "early");
    await acknowledged(topic, 1);
    await queueOf(first).send(topic, "followed", { delaySeconds: 120 });
    await queueOf(first, { routing: "pin" }).send(topic, "pinned", { delaySeconds: 60 });
    await apply(second);
    await advance(node, 120);
    await acknowledged(topic, 3);
    assert.match(await tercet("subscription", "drain", first), /nothing is left/);

    await queueOf(second).send(topic, "rolled back", { delaySeconds: 60 });
    await apply(first);
    await advance(node, 60);
    await acknowledged(topic, 4);

    await advance(node, 3600); // the other deployment retires
    await queueOf(second).send(topic, "late");
    await acknowledged(topic, 5);
    assert.deepEqual(runs, [`${first} ran early`, `${first} ran pinned`, `${second} ran followed`, `${first} ran rolled back`, `${first} ran late`]);
  });
}
