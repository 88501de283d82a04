import assert from "node:assert/strict";
import { test } from "node:test";
import { databaseOf } from "../build/modules/outbox-drivers.js";
import { END_CONNECTION } from "../build/modules/outbox-table.js";

test("a driver may return booleans as text", async () => {
  for (const [readonly, ends] of [[false, false], ["f", false], ["false", false], [true, true], ["t", true]]) {
    const statements = [];
    const query = async (text) => (statements.push(text), { rows: [{ readonly }] });
    const result = await databaseOf({ transaction: (use) => use({ query }) }).transaction(async () => "done").catch(String);
    assert.deepEqual([statements.includes(END_CONNECTION), result === "done"], [ends, !ends], `${readonly}: ${result}`);
  }
});
