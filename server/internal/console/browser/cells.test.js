// An installation of two cells, seen from the second. TestBrowserCells starts two clusters of one node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { api, cluster, fail, home, launch, receive, send } from "./cluster.js";

async function postToFirst(path) {
  const response = await fetch(cluster.nodes[0].http + path, { method: "POST" });
  assert.ok(response.ok, `${path}: ${response.status}`);
  return response;
}

test("move and spread a topic, read it in both cells, and lose a cell", async (t) => {
  const browser = await launch();
  t.after(() => browser.close());
  const page = await browser.newPage();
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  const open = (path) => page.goto(`${home.http}/#/${path}`);
  const region = (name) => page.getByRole("region", { name, exact: true });
  const see = (text, within = page) => within.getByText(text).first().waitFor();
  const row = (name, hasText) => region(name).locator("tbody tr").filter({ hasText }).first().waitFor();
  const click = (name, within = page) => within.getByRole("button", { name, exact: true }).click();
  const follow = (name) => page.getByRole("link", { name, exact: true }).first().click();
  const refresh = () => page.evaluate(() => dispatchEvent(new Event("refresh")));
  const act = async (button, action) => {
    await click(button);
    await click(action, page.getByRole("dialog"));
  };
  const screenshot = (name) => process.env.TERCET_TEST_SCREENSHOTS && page.screenshot({ path: `${process.env.TERCET_TEST_SCREENSHOTS}/console-cells-${name}.png`, fullPage: true });

  await open("");
  await region("Checks").waitFor();
  assert.doesNotMatch(await page.locator("body").innerText(), /cell/i);
  const { token } = await (await postToFirst("/v1/cells/tokens")).json();
  await api("POST", "/v1/cells/join", { token });
  await api("PATCH", "/v1/cells", { enabled: false });
  await refresh();
  await open("?checks=all");
  for (const text of ["2 of 2 are up", "cell 0: 1 of 1 respond", "none failing"]) await see(text, region("Checks"));
  await page.goBack();

  // Each cell gets a dead letter and a message in flight.
  await api("PUT", "/v1/topics/orders/groups/billing", { settings: { maxDeliveries: 1, park: true } });
  const fill = async (name) => {
    await send("orders", `${name} dead`);
    await fail("orders", "billing", (await receive("orders", "billing"))[0], "declined");
    const id = await send("orders", `${name} leased`);
    assert.equal((await receive("orders", "billing")).length, 1);
    return id;
  };
  const older = await fill("older");
  await open("topics/orders");
  await act("Move", "Move topic");
  await row("Route", /Cell 0\s*Draining\s*2/);
  const newer = await fill("newer");
  await refresh();
  await row("Route", /Cell 1\s*Open\s*2/);
  await see("4 messages published");
  await screenshot("topic");
  await follow("billing");
  await row("Consumers", /HTTP\s*2/);
  await see(older, region("Oldest running message"));

  await open("topics/orders/messages");
  await row("All messages", "newer leased");
  await screenshot("messages");
  await follow("Cell 0");
  await row("All messages", "older leased");
  assert.equal(await region("All messages").locator("tbody tr").count(), 2);
  for (const query of ["state=leased", "text=leased"]) {
    await open(`topics/orders/messages?${query}`);
    await row(query === "state=leased" ? "In flight" : "All messages", "newer leased");
    assert.deepEqual(await page.locator("tbody a").allTextContents(), [older, newer]);
  }
  for (const [id, body, cell] of [[older, "older leased", 0], [newer, "newer leased", 1]]) {
    await open(`topics/orders/messages/${id}`);
    await see(body, region("Body"));
    await see(`in cell ${cell}`);
    await see("Lease ends", region("Timeline"));
  }
  await open("topics/orders/groups/billing/dead-letters");
  await row("By reason", /declined\s*2/);
  await act("Redrive all", "Redrive");
  await see("Redrove 2 messages.");

  await open("topics/orders");
  await act("Spread", "Spread topic");
  await see("Go to cells 0, 1");
  await act("Pin", "Pin");
  await see("Pinned", region("Route"));

  await api("PUT", "/v1/topics/ticks", {});
  await api("PUT", "/v1/schedules/tick", { topic: "ticks", cron: "0 0 1 1 *" });
  await open("topics/ticks");
  await see("Go to cell 0");
  await act("Move", "Move topic");
  await see("schedule", page.getByRole("dialog").getByRole("alert"));
  await screenshot("refusal");
  await page.keyboard.press("Escape");

  await follow("Valkey");
  await see("The Valkey keyspace is in the first cell");
  await follow("Cells");
  await row("Moved, spread and pinned topics", /orders\s*cells 0, 1\s*Pinned/);
  await see("Serves this page", region("Cell 1"));
  await screenshot("page");

  await postToFirst("/v1/console/nodes/n1/kill");
  await see("Down", region("Cell 0").locator("header"));
  await screenshot("down");
  await follow("Overview");
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  await see("cell 0 is down, and its messages wait");
  await open("topics/orders");
  await row("Route", /Cell 0\s*Open\s*Down/);
  await screenshot("topic-down");
  await open("topics/orders/messages?text=leased");
  await row("All messages", "newer leased");
  assert.deepEqual(errors, []);
});
