// What the unmodified client makes of a cluster that cannot serve it. TERCET_STATE says what is wrong. "each refusal" is a server
// that refuses what concerns a topic "refused-CODE" with that error.
//
// The client takes 503, and in older releases 502, of a send for a missing configuration of the project. It must
// never get to see them.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { clientOf, nodes } from "./cluster.mjs";

const sdk = await import(process.env.TERCET_SDK ?? "queue-newest");
const { InternalServerError, TooManyRequestsError } = sdk;
const client = (node, options) => clientOf(sdk, node, options);

// An error's message is the response body in release 0.6, and the body's `error` in 0.11. bodies finds the body by either.
const bodies = new Map();
const { fetch } = globalThis;
globalThis.fetch = async (...request) => {
  const response = await fetch(...request);
  if (response.status >= 400) {
    const text = await response.clone().text();
    const body = JSON.parse(text);
    bodies.set(text, body).set(body.error, body);
  }
  return response;
};

// understood checks that the client understood a refusal, or an unknown outcome, as what it is, and returns the body.
function understood(e, ...types) {
  assert.ok(types.some((type) => e.constructor === type), `${e.constructor.name}: ${e.message}`);
  const body = bodies.get(e.message);
  assert.equal(body.outcome, e instanceof TooManyRequestsError ? "none" : "unknown");
  return body;
}

const list = (name) => (process.env[name] ?? "").split(",").filter(Boolean);

const states = {
  "each refusal"(node) {
    const queue = client(node);
    const both = (code, topic, check) => {
      test(`${code}: a send`, () => assert.rejects(queue.send(topic, 1), check));
      test(`${code}: a batch`, () => assert.rejects(queue.experimental_sendBatch(topic, [{ payload: 1 }]), check));
    };
    for (const code of list("TERCET_REFUSED")) {
      both(code, `refused-${code}`, (e) => understood(e, TooManyRequestsError).code === code);
      test(`${code}: a receive`, () =>
        assert.rejects(queue.receive(`refused-${code}`, "g", assert.fail), (e) => {
          assert.ok(e instanceof TooManyRequestsError || e instanceof InternalServerError, `${e.constructor.name}: ${e.message}`);
          return bodies.get(e.message).outcome === "none";
        }),
      );
    }
    for (const code of list("TERCET_UNKNOWN")) {
      both(code, `refused-${code}`, (e) => Boolean(understood(e, InternalServerError)));
    }

    // Limits that are really reached.
    const until = async (send) => {
      for (let i = 0; i < 10; i++) await send();
    };
    for (const [token, code] of [["slow", "rate_limited"], ["small", "quota_exceeded"]]) {
      const limited = client({ url: process.env.TERCET_LIMITED }, { token });
      test(`the limits of the token ${token}`, () =>
        assert.rejects(until(() => limited.send("limited", "four")), (e) => understood(e, TooManyRequestsError).code === code));
    }
    test("a full topic", async () => {
      const full = `full-${process.pid}`;
      const response = await fetch(new URL(`/v1/topics/${full}`, node.url), {
        method: "PUT",
        headers: { "Content-Type": "application/json" },
        body: JSON.stringify({ depthMax: 1 }),
      });
      assert.equal(response.status, 200, await response.text());
      await queue.send(full, 1);
      const refused = (e) => understood(e, TooManyRequestsError).code === "topic_full";
      await assert.rejects(queue.send(full, 2), refused);
      await assert.rejects(queue.experimental_sendBatch(full, [{ payload: 3 }]), refused);
    });
  },
  "zone away"(node, name) {
    const all = client(node, { headers: { "Tercet-Durability": "all" } });
    const refused = (e) => {
      assert.equal(understood(e, TooManyRequestsError).code, "zones_unavailable");
      return true;
    };
    test(`a send to all zones is refused, via ${name}`, async () => {
      await assert.rejects(all.send("sdk-refused", 1), refused);
    });
    test(`a batch to all zones is refused, via ${name}`, async () => {
      await assert.rejects(all.experimental_sendBatch("sdk-refused", [{ payload: 1 }]), refused);
    });
    test(`an ordinary send succeeds, via ${name}`, async () => {
      const { messageId } = await client(node).send("sdk-degraded", 1);
      assert.ok(messageId);
    });
    test(`nothing that was refused is stored, via ${name}`, async () => {
      assert.deepEqual(await client(node).receive("sdk-refused", "g", assert.fail), { ok: false, reason: "empty" });
    });
  },
  "no majority"(node, name) {
    const failed = (e) => Boolean(understood(e, TooManyRequestsError, InternalServerError));
    test(`a send fails as refused or as unknown, via ${name}`, async () => {
      await assert.rejects(client(node).send("sdk-nobody", 1), failed);
    });
    test(`so does a batch, via ${name}`, async () => {
      await assert.rejects(client(node).experimental_sendBatch("sdk-nobody", [{ payload: 1 }]), failed);
    });
    test(`a receive fails as unavailable, via ${name}`, async () => {
      await assert.rejects(client(node).receive("sdk-nobody", "g", assert.fail), (e) => {
        assert.ok(e instanceof TooManyRequestsError || e instanceof InternalServerError, `${e.constructor.name}: ${e.message}`);
        return true;
      });
    });
  },
};

// All at once: without a majority each request waits until its server gives up.
describe(process.env.TERCET_STATE, { concurrency: true }, () => {
  nodes.forEach((node, index) => states[process.env.TERCET_STATE](node, `${node.role} ${index}`));
});
