import assert from "node:assert/strict";
import { test } from "node:test";
import { runHandler } from "./lib/tercet/testing.js";
import { refundOrder } from "./refunds.js";

test("an order that has shipped after all is not refunded", async () => {
  const refunded = [];
  const handler = refundOrder({
    findOrder: (id) => ({ id, status: id === 7 ? "paid" : "shipped" }),
    refund: (order) => refunded.push(order.id),
  });
  for (const id of [7, 8]) await runHandler(handler, { payload: { id }, error: "the lease ran out" });
  assert.deepEqual(refunded, [7]);
});
