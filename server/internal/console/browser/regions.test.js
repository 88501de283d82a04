// The deferred backlog on the cluster page. TestBrowserRegions starts the neighbour cle1 and takes its home region iad1 down.

import assert from "node:assert/strict";
import { test } from "node:test";
import { api, home, launch } from "./cluster.js";

test("the cluster page shows the deferred backlog and leads to its dead letters", async (t) => {
  const browser = await launch();
  t.after(() => browser.close());
  const page = await browser.newPage();
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));

  for (const body of ["a", "b", "c"]) assert.deepEqual(await api("POST", "/regions/iad1/api/v3/topic/orders", body), { deferred: true });
  await page.goto(`${home.http}/#/cluster`);
  const row = page.getByRole("region", { name: "Neighbouring regions", exact: true }).locator("tbody tr");
  await row.filter({ hasText: /iad1\s*Down\s*3/ }).waitFor();
  const [, , , oldest, deadLetters, quota] = await row.locator("td").allTextContents();
  assert.match(oldest, /\d/);
  assert.equal(deadLetters, "1");
  assert.match(quota, / of 1(\.0+)?\sGiB$/);

  await row.getByRole("link").click();
  await page.getByText("message_too_large").first().waitFor();
  assert.deepEqual(errors, []);
});
