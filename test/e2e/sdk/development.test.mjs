// With the variables of the migration guide, the SDK's top-level functions reach Tercet without any configuration in code.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { experimental_sendBatch, handleCallback, send } from "queue-newest";
import { gate, nodes } from "./cluster.mjs";

const [{ url }] = nodes;
const guide = readFileSync(new URL("../../../docs/moving-from-vercel-queues.md", import.meta.url), "utf8");
const variables = [...guide.matchAll(/^export (\w+)=(\S+)/gm)];
assert.equal(variables.length, 4);
for (const [, name, value] of variables) process.env[name] = value.replace("http://127.0.0.1:7301", url);

// If the variables stop working, the test must fail here and not call Vercel.
const { fetch } = globalThis;
globalThis.fetch = (target, init) => {
  assert.equal(new URL(target).origin, url);
  return fetch(target, init);
};

test("top-level send and handleCallback use Tercet in development", async (t) => {
  const handled = [];
  const handler = handleCallback(async (payload, { messageId }) => void handled.push([payload.n, messageId]));
  const responded = gate();
  let responses = 0;
  const app = createServer(async (req, res) => {
    const response = await handler(new Request("http://localhost/", { method: "POST", headers: req.headers, body: req, duplex: "half" }));
    res.writeHead(response.status).end(await response.text());
    if (++responses === 2) responded.open();
  });
  await once(app.listen(0, "127.0.0.1"), "listening");
  t.after(() => app.close().closeAllConnections());
  const subscription = { topic: "development", consumerGroup: "app", url: `http://127.0.0.1:${app.address().port}/` };
  const created = await fetch(`${url}/v1/subscriptions`, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(subscription) });
  assert.equal(created.status, 201, await created.text());

  const single = await send("development", { n: 1 });
  const [batched] = await experimental_sendBatch("development", [{ payload: { n: 2 } }]);
  await responded.opened;
  assert.deepEqual(handled.sort(), [[1, single.messageId], [2, batched.messageId]]);
  const group = await (await fetch(`${url}/v1/topics/development/groups/app?rates=false`)).json();
  assert.equal(group.acknowledged, 2);
});
