import assert from "node:assert/strict";
import { test } from "node:test";
import { Patience } from "../build/modules/patience.js";

test("a worker rests after a wait in vain, and then waits longer", (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const patience = new Patience();
  assert.equal(patience.limit(5, true), 5);
  for (const seconds of [60, 120, 240]) {
    assert.equal(patience.limit(600, true), seconds);
    patience.waitedInVain(seconds);
    now += 3000 * seconds - 1;
    assert.deepEqual([patience.limit(600, true), patience.limit(600, false)], [0, 2 * seconds]);
    now++;
  }
  patience.succeeded();
  assert.equal(patience.limit(600, true), 60);
});
