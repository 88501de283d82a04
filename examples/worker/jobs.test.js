import assert from "node:assert/strict";
import { test } from "node:test";
import { processOrder } from "./jobs.js";
import { captureSends, runHandler } from "./lib/tercet/testing.js";

test("an order causes a receipt", async (t) => {
  const { messages, restore } = captureSends();
  t.after(restore);
  await runHandler(processOrder, { id: 7, email: "ada@example.com" });
  assert.deepEqual(messages[0].payload, { to: "ada@example.com", subject: "Receipt for order 7" });
});
