// The push helper's uploads through `fetch`, on a simulated link and clock.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { fetchFromAnyNode } from "../build/modules/push-transport.js";

process.env.TERCET_URL = "http://node";
const MIB = 1 << 20;

test("uploads that share a slow link are neither copied nor aborted, and a small send still stalls", async (t) => {
  const bytesPerTick = 10e6 / 8 / 10;
  const uploads = new Set();
  const [large, small] = [[], []]; // the ticks at which their requests began
  let tick = 0;
  t.mock.timers.enable({ apis: ["setInterval", "setTimeout"] });
  t.mock.method(performance, "now", () => 100 * tick);
  t.mock.method(globalThis, "fetch", (url, { body, signal }) => new Promise((resolve, reject) => {
    const respond = () => resolve(new Response("{}"));
    if (!body) return respond();
    const upload = { left: body.length, respond };
    signal.addEventListener("abort", () => (uploads.delete(upload), reject(signal.reason)));
    (body.length === MIB ? large : small).push(tick);
    if (body.length === MIB || small.length > 1) uploads.add(upload); // the first small one has a dead connection
  }));

  const send = (bytes) => fetchFromAnyNode("/api/v3/topic/t", { method: "POST", body: Buffer.alloc(bytes) });
  let results;
  void Promise.allSettled([send(10), ...Array.from({ length: 100 }, () => send(MIB))]).then((all) => (results = all));
  while (!results && tick++ < 1000) {
    await setImmediate();
    t.mock.timers.tick(100);
    const share = bytesPerTick / uploads.size;
    for (const upload of uploads) {
      upload.left -= share;
      if (upload.left <= 0 && uploads.delete(upload)) upload.respond();
    }
  }
  assert.equal(large.length, 100);
  assert.equal(results.filter(({ value }) => value?.ok).length, 101);
  assert.ok(small[1] - small[0] < 60, `copied at ticks ${small}`);
});
