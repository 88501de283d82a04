// The newest client debounces through the followers while the leader is killed. TERCET_VICTIM is its process.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { advance, client, collect, nodes } from "./cluster.mjs";

const followers = nodes.filter((node) => node.role === "follower");
const HOUR = 3600;
const EDITS = 30;

/** @type {<T>(request: () => Promise<T>) => Promise<T>} */
async function throughElections(request) {
  for (const deadline = Date.now() + 60_000; ; await pause(50)) {
    try {
      return await request();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** @type {(key: string, n: number) => import("queue-newest").BatchSendMessage} */
const edit = (key, n) => ({
  payload: `${key} ${n}`,
  delaySeconds: n === 1 ? HOUR : 20 * HOUR, // only the first edit's maximum makes the last one due
  idempotencyKey: `${key}-${n}`,
  headers: { "Tercet-Debounce-Key": key, ...(n === 1 && { "Tercet-Debounce-Max-Wait-Seconds": String(HOUR) }) },
});

test("the last edit of each key is delivered, at the maximum wait of the first", async () => {
  const keys = ["a", "b", "c", "é"];
  const [one, other] = followers.map((node) => client(node));
  const send = (message) => throughElections(() => one.send("edits", message.payload, message));
  await Promise.all(
    keys.map(async (key) => {
      for (let n = 1; n < EDITS; n += 3) {
        if (key === "a" && n === 16) process.kill(Number(process.env.TERCET_VICTIM), "SIGKILL");
        await send(edit(key, n));
        await throughElections(() => other.sendBatch("edits", [edit(key, n + 1), edit(key, n + 2)]));
      }
      await send(edit(key, 1)); // a late retry
    }),
  );
  const topic = await throughElections(async () => {
    const response = await fetch(new URL("/v1/topics/edits", followers[0].url));
    assert.ok(response.ok);
    return response.json();
  });
  assert.equal(topic.delayed, keys.length);
  await throughElections(() => advance(followers[0], HOUR + 1, 0));
  let attempt = 0; // a new group starts again from the first message
  const got = await throughElections(() => collect(one, "edits", `g${attempt++}`));
  assert.deepEqual(got.map((m) => m.payload).sort(), keys.map((key) => `${key} ${EDITS}`));
});
