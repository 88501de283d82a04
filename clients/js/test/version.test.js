import assert from "node:assert/strict";
import { test } from "node:test";
import { send } from "../build/modules/push-send.js";

test("the push helper names a Node.js that is too old, and sends nothing", async (t) => {
  const actual = Object.getOwnPropertyDescriptor(process.versions, "node");
  Object.defineProperty(process.versions, "node", { value: "24.1.0" });
  t.after(() => Object.defineProperty(process.versions, "node", actual));
  const fetch = t.mock.method(globalThis, "fetch", async () => Response.json({ messageId: "m" }, { status: 201 }));

  await assert.rejects(send("orders", {}), /needs Node\.js 26 or later, and this is 24\.1\.0/);
  assert.equal(fetch.mock.callCount(), 0);
});
