// The unmodified client publishes TERCET_COUNT messages for iad1, whose nodes (TERCET_VICTIMS) are all killed midway. It retries a
// failed send at the next node, and finally at the neighbour.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { client, nodes } from "./cluster.mjs";

const count = Number(process.env.TERCET_COUNT);
const victims = process.env.TERCET_VICTIMS.split(",").map(Number);
const senders = 32;
// Enough that the deferred half takes many rounds to relocate.
const padding = "x".repeat(Number(process.env.TERCET_PADDING));

const clients = nodes.map((node) => client(node, { resolveBaseUrl: (region) => new URL(`${node.url}/regions/${region}`) }));
const neighbours = clients.filter((_, i) => nodes[i].role === "neighbour");

test("publishing continues while the home region is lost", async () => {
  const results = { sent: 0, deferred: 0 };
  const note = ({ messageId }) => results[messageId === null ? "deferred" : "sent"]++;
  let next = 0;
  const take = () => {
    if (next === count / 2) for (const pid of victims) process.kill(pid, "SIGKILL");
    return next++;
  };

  // With a key, a send may be repeated anywhere.
  const sendWithKey = async (i, from) => {
    for (let at = from; ; at++) {
      try {
        note(await clients[at % clients.length].send("orders", { i, padding }, { idempotencyKey: `order-${i}` }));
        return at;
      } catch {
        if ((at - from) % clients.length === clients.length - 1) await pause(50);
      }
    }
  };
  // Without one it is sent once, through a neighbour, which has to accept it whatever happens to the home.
  const sendWithoutKey = async (i, queue) => note(await queue.send("orders", { i, padding }));
  const sendBatch = async (numbers, queue) => {
    for (const result of await queue.experimental_sendBatch("orders", numbers.map((i) => ({ payload: { i, padding } })))) {
      assert.match(result.status, /^(sent|deferred)$/);
      note(result);
    }
  };

  await Promise.all(
    Array.from({ length: senders }, async (_, sender) => {
      const neighbour = neighbours[sender % neighbours.length];
      for (let at = sender; next < count; ) {
        if (sender === 0) await sendBatch(Array.from({ length: Math.min(10, count - next) }, take), neighbour);
        else if (sender % 2 === 0) await sendWithoutKey(take(), neighbour);
        else at = await sendWithKey(take(), at);
      }
    }),
  );
  assert.equal(results.sent + results.deferred, count);
  assert.ok(results.sent > 0 && results.deferred >= count / 2 - senders, JSON.stringify(results));
});
