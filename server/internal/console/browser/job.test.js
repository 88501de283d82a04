// One job, dead letters, forms and narrow screens. TestBrowserJob starts the node.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { api, fail, home, launch, receive, send, valkey } from "./cluster.js";

const problems = [];
let browser, page;

const open = (path) => page.goto(`${home.http}/#/${path}`);
const see = (text, within = page) => within.getByText(text).first().waitFor();
const click = (name, within = page) => within.getByRole("button", { name, exact: true }).click();
const follow = (name, within = page.getByRole("main")) => within.getByRole("link", { name, exact: true }).first().click();
const region = (name) => page.getByRole("region", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const parked = async (topic) => (await api("GET", `/v1/topics/${topic}/groups/g/parked`)).messages;
const createGroup = (topic, name, settings = {}) => api("PUT", `/v1/topics/${topic}/groups/${name}`, { settings });

async function screenshot(name) {
  const directory = process.env.TERCET_TEST_SCREENSHOTS;
  if (directory) await page.screenshot({ path: `${directory}/job-${name}.png` });
}

async function confirm(action) {
  await click(action, dialog());
  await dialog().waitFor({ state: "detached" });
}

/** Makes a dead letter in group g, which must allow one delivery. */
async function park(topic, reason) {
  const id = await send(topic, "m");
  await fail(topic, "g", (await receive(topic, "g"))[0], reason);
  return id;
}

before(async () => {
  browser = await launch();
  page = await browser.newPage();
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
  page.on("pageerror", (error) => problems.push(error.stack));
  // It is stalled by the last test.
  await createGroup("forgotten", "g");
  await send("forgotten", "m");
});
after(() => browser.close());
afterEach(() => assert.deepEqual(problems.splice(0), []));

test("find a job by its ID, read both errors, retry it and cancel it in one group", async () => {
  for (const name of ["ocr", "audit"]) await createGroup("pages", name);
  const id = await send("pages", "page 7");
  await fail("pages", "ocr", (await receive("pages", "ocr"))[0], "disk full");
  const [second] = await receive("pages", "ocr");
  await api("PATCH", `/api/v3/topic/pages/consumer/ocr/lease/${second.receiptHandle}`, { visibilityTimeoutSeconds: 3600, release: true, reason: "no such file" });

  for (const start of ["messages", "topics/forgotten/messages"]) {
    await open(start);
    await page.getByRole("heading", { name: "Messages", exact: true }).waitFor();
    await page.getByLabel("Find by message ID").fill(` ${id} `);
    await page.keyboard.press("Enter");
    await see("page 7", region("Body"));
  }
  const ocr = region("Group ocr");
  for (const text of ["First error", "disk full", "no such file"]) await see(text, ocr);
  await screenshot("message");
  await click("Retry now", ocr);
  await confirm("Retry");
  assert.deepEqual((await receive("pages", "ocr")).map((m) => m.messageId), [id]);
  await see("In flight", ocr);
  await click("Cancel message", ocr);
  await confirm("Cancel message");
  await see("Cancelled", ocr);
  const { groups } = await api("GET", `/v1/messages/${id}`);
  assert.deepEqual(groups.map((g) => `${g.group} ${g.state}`), ["audit ready", "ocr cancelled"]);
  await follow("ocr");
  await see("1", page.getByTitle("Cancelled in this group").getByRole("definition"));
  await follow("Messages");
  await follow("Cancelled");
  await see(id, region("Cancelled"));
});

test("a timeline keeps the errors, and has the cancellation, drop or redrive", async () => {
  await createGroup("refunds", "g", { maxDeliveries: 2 });
  const timeline = () => region("Group g").getByRole("listitem").evaluateAll((steps) =>
    steps.slice(1).map((step) => [step.querySelector("span").textContent.replace(/ to .*/, ""), step.querySelector("time") && "at", step.querySelector("code")?.textContent].filter(Boolean).join(" ")));
  const failures = ["First error first", "1 earlier delivery not acknowledged", "Delivered at"];
  for (const [action, last] of [
    ["cancel", ["Last error last", "Cancelled at"]],
    ["drop", ["Not acknowledged last", "Dead letter dropped at"]],
    ["redrive", ["Not acknowledged last", "Redriven at", "Waiting for a consumer"]],
  ]) {
    const id = await park("refunds", "first");
    await fail("refunds", "g", (await receive("refunds", "g"))[0], "last");
    if (action === "cancel") await api("POST", `/v1/topics/refunds/groups/g/messages/${id}/cancel`, {});
    else await api("POST", `/v1/topics/refunds/groups/g/parked/${action}`, { messageIds: [id] });
    await open(`topics/refunds/messages/${id}`);
    await page.getByRole("heading", { name: id }).waitFor();
    assert.deepEqual(await timeline(), [...failures, ...last]);
    await screenshot(action);
  }
  const [again] = await receive("refunds", "g");
  await api("DELETE", `/api/v3/topic/refunds/consumer/g/lease/${again.receiptHandle}`);
  await see("Acknowledged", region("Group g").getByRole("list").filter({ hasNotText: "Waiting for a consumer" }).filter({ hasNotText: "Lease ends" }));
  assert.deepEqual(await timeline(), ["First error first", "2 earlier deliveries not acknowledged last", "Redriven at", "Delivered at", "Acknowledged at"]);
});

test("a drop takes only the dead letters that it counted, and a purge counts them", async () => {
  await createGroup("invoices", "g", { maxDeliveries: 1 });
  for (let i = 0; i < 3; i++) await park("invoices", "old");
  await open("topics/invoices/groups/g/dead-letters");
  await click("Drop all");
  await see("Drop 3 dead letters of topic");
  const later = [await park("invoices", "new"), await park("invoices", "new")];
  await confirm("Drop");
  assert.deepEqual((await parked("invoices")).map((m) => m.messageId), later);
  await send("invoices", "m", { "Vqs-Delay-Seconds": 600 });
  await open("topics/invoices");
  await click("Purge");
  await see("1 delayed message, 2 dead letters", dialog());
  await page.keyboard.press("Escape");
});

test("a dead letter that takes another's place is shown", async () => {
  await createGroup("labels", "g", { maxDeliveries: 1 });
  const first = await park("labels", "first");
  await open("topics/labels/groups/g/dead-letters");
  await follow(first);
  await region("Timeline").waitFor();
  await api("POST", "/v1/topics/labels/groups/g/parked/drop", { all: true });
  const second = await park("labels", "second");
  await page.goBack();
  await region("By reason").waitFor();
  assert.deepEqual(await region("Messages").locator("a.mono").allTextContents(), [second]);
});

test("status codes are separate reasons, and a filter redrives by any text", async () => {
  await createGroup("hooks", "g", { maxDeliveries: 1 });
  for (const reason of ["HTTP error 503", "HTTP error 404", "tenant 17 is gone", "tenant 18 is gone"]) await park("hooks", reason);
  await open("topics/hooks/groups/g/dead-letters");
  for (const reason of ["HTTP error 503", "HTTP error 404", "tenant # is gone"]) await see(reason, region("By reason"));
  await screenshot("reasons");
  await page.getByLabel("Filter by error text").pressSequentially("tenant 17");
  await page.getByText("tenant 18").waitFor({ state: "detached" });
  await click("Redrive matches");
  await see("Redrive 1 dead letter of topic");
  await screenshot("filter");
  await confirm("Redrive");
  assert.deepEqual((await parked("hooks")).map((m) => m.lastError), ["HTTP error 503", "HTTP error 404", "tenant 18 is gone"]);
});

test("a filter drops only its matches, and Back closes the dialog", async () => {
  await open("topics/hooks");
  await region("Consumer groups").waitFor();
  await open("topics/hooks/groups/g/dead-letters?error=HTTP");
  await click("Drop matches");
  await see("Drop 2 dead letters of topic hooks?");
  await page.goBack();
  await dialog().waitFor({ state: "detached" });
  await region("Consumer groups").waitFor();
  await page.goForward();
  await click("Drop matches");
  await confirm("Drop");
  assert.deepEqual((await parked("hooks")).map((m) => m.lastError), ["tenant 18 is gone"]);
});

test("a topic with one paused group is not paused", async () => {
  await api("POST", "/v1/topics/pages/groups/audit/pause", {});
  await open("topics/pages");
  await see("Group paused", page.locator(".heading"));
  await see("Paused", region("Consumer groups").getByRole("row").filter({ hasText: "audit" }));
});

test("a form shows its errors where the user looks", async (t) => {
  t.after(() => page.keyboard.press("Escape"));
  await open("topics/pages/groups/ocr");
  await click("Edit");
  const field = dialog().locator("label", { hasText: "Maximum deliveries" });
  await field.getByRole("spinbutton").fill("2.5");
  await page.keyboard.press("Enter");
  // The browser shows this beside the field.
  assert.match(await field.locator("input:focus").evaluate((input) => input.validationMessage), /nearest valid values are 2 and 3/);
  await screenshot("invalid");
  await field.getByRole("spinbutton").fill("99999999999");
  await page.keyboard.press("Enter");
  const { y, height } = await dialog().locator(".notice").boundingBox();
  assert.ok(y + height <= page.viewportSize().height);
  await field.getByRole("spinbutton").fill("2");
  await dialog().locator("input[name=rate]").fill("100");
  await page.keyboard.press("Enter");
  await see(/^“Delivery rate”/, dialog().locator(".notice"));
});

test("a key with brackets is found, its last byte is shown, and its page refreshes", async (t) => {
  const socket = await valkey(["SET", "cart[42]", Buffer.from("caf\xe9", "latin1")], ["SET", "cart4", "other"]);
  t.after(() => socket.destroy());
  await open("valkey");
  await page.getByLabel("Search keys").fill("cart[42]");
  await page.getByText("cart4", { exact: true }).waitFor({ state: "detached" });
  await follow("cart[42]");
  await see("63 61 66 e9", region("Value"));
  (await valkey(["SET", "cart[42]", "paid"])).destroy();
  await click("Refresh");
  await see("paid", region("Value"));
});

test("links reach a group with a binary name", async () => {
  const id = await send("raw", "m");
  const [first, second] = [0xfe, 0xff].map((byte) => Buffer.from([0x67, byte]));
  (await valkey(["XGROUP", "CREATE", "raw", first, "$"], ["XGROUP", "CREATE", "raw", second, "0"])).destroy();
  await open(`topics/raw/messages/${id}`);
  await region("Timeline").getByRole("link").last().click();
  await region("Consumers").waitFor();
  assert.match(page.url(), /groups\/g%FF$/);
  await follow("Messages");
  await see(id, region("Ready"));
});

test("on a phone no table hides a column", async (t) => {
  const topic = "payment_intent_succeeded_notifications";
  await createGroup(topic, "g", { maxDeliveries: 1 });
  await park(topic, "card declined by the issuing bank");
  await send(topic, "a reminder", { "Vqs-Delay-Seconds": 600 });
  await api("PUT", "/v1/schedules/weekly_revenue_report_for_finance", { topic, cron: "0 9 * * MON", timezone: "America/Argentina/Buenos_Aires" });
  await page.setViewportSize({ width: 390, height: 800 });
  t.after(() => page.setViewportSize({ width: 1280, height: 720 }));
  for (const [name, path, text] of [
    ["findings", "", `of topic "${topic}"`], ["groups", "dead-letters", topic], ["dead-letters", `topics/${topic}/groups/g/dead-letters`, "card declined"],
    ["schedules", "schedules", "09:00"], ["delayed", `topics/${topic}/messages?state=delayed`, "a reminder"], ["topics", "topics", topic],
  ]) {
    await open(path);
    await see(text, page.getByRole("main").getByRole("table"));
    await screenshot(`phone-${name}`);
    const hidden = await page.locator("main .scroll").evaluateAll((tables) => tables.map((table) => table.scrollWidth - table.clientWidth));
    assert.equal(Math.max(...hidden), 0, name);
  }
});

test("a stalled group is a finding", async () => {
  await open("");
  await region("Checks").getByRole("link", { name: 'group "g" of topic "forgotten" is stalled' }).click({ timeout: 180_000 });
  await see("This group is stalled.");
});
