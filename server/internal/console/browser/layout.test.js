// Every page with long text, on a phone and on a desktop. TestBrowserLayout starts the node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { api, fail, home, launch, receive, send, valkey } from "./cluster.js";

const long = (word) => word.repeat(20).slice(0, 120);
const [topic, group, key, queue] = ["invoices_", "reconcile_", "customer_", "thumbnails_"].map(long);
const error = `${long("UnbrokenError")} while it was calling the payment provider, which says: ${"try again later, ".repeat(8)}`;
const groupPath = `topics/${topic}/groups/${group}`;
let browser, page, id, endpoint, socket;

before(async () => {
  await api("PUT", `/v1/${groupPath}`, { settings: { ordered: true, maxDeliveries: 1, deadLetterBlocksKey: true } });
  id = await send(topic, long("body"), { "Tercet-Key": key, [long("x-header-")]: long("value") });
  await send(topic, "next", { "Tercet-Key": key });
  await send(topic, long("later"), { "Vqs-Delay-Seconds": 600 });
  await fail(topic, group, (await receive(topic, group))[0], error);
  await api("PATCH", `/v1/${groupPath}/key?key=${key}`, { rate: "1000/h", concurrency: 1 });
  await api("PUT", `/v1/schedules/${long("report_")}`, { topic, cron: "0 9 * * MON", timezone: "America/Argentina/Buenos_Aires" });
  socket = await valkey(["SET", long("session:"), long("value")], ["HSET", `bull:${queue}:meta`, "opts.maxLenEvents", "10000"],
    ["SET", `bull:${queue}:id`, "1"], ["ZADD", `bull:${queue}:failed`, "1", key],
    ["HSET", `bull:${queue}:${key}`, "name", group, "data", JSON.stringify({ [key]: topic }), "timestamp", String(Date.now()), "finishedOn", String(Date.now()),
      "failedReason", error, "stacktrace", JSON.stringify([error])]);
  endpoint = createServer((_, response) => response.writeHead(503).end(error)).listen(0, "127.0.0.1");
  await once(endpoint, "listening");
  const url = `http://127.0.0.1:${endpoint.address().port}/${long("hooks/")}`;
  await api("POST", "/v1/subscriptions", { topic: "pushed", consumerGroup: group, url, retryAfterSeconds: 1 });
  for (let i = 0; i < 20; i++) await send("pushed", "m");
  browser = await launch();
  page = await browser.newPage();
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
});
after(async () => {
  socket?.destroy();
  endpoint?.close().closeAllConnections();
  await browser?.close();
});

/** Each page, and a text that shows once it has its data. */
const pages = {
  overview: ["", "HTTP 503"],
  topics: ["topics", topic],
  topic: [`topics/${topic}`, group],
  group: [groupPath, "UnbrokenError"],
  key: [`${groupPath}/key?key=${key}`, "UnbrokenError"],
  "choose-topic": ["messages", topic],
  messages: [`topics/${topic}/messages?state=lost`, "No messages in this state"],
  delayed: [`topics/${topic}/messages?state=delayed`, "later"],
  message: [() => `topics/${topic}/messages/${id}`, "x-header-"],
  "not-found": ["messages/mistyped", "Not found"],
  "dead-letter-groups": ["dead-letters", topic],
  "dead-letters": [`${groupPath}/dead-letters`, "UnbrokenError"],
  subscriptions: ["subscriptions", "pushed"],
  schedules: ["schedules", "report_"],
  schedule: [`schedules/${long("report_")}`, "Buenos_Aires"],
  jobs: ["jobs", queue],
  "queue-jobs": [`jobs/list?queue=bull:${queue}`, "UnbrokenError"],
  "queue-job": [`jobs/job?queue=bull:${queue}&id=${key}`, "UnbrokenError"],
  cluster: ["cluster", "n1"],
  valkey: ["valkey", "session:"],
};

/** Returns what is wider than its place: the page, a table, or a row of tabs. */
const overflowing = () => page.locator("html, main .scroll, main .tabs").evaluateAll((all) =>
  all.filter((element) => element.scrollWidth > element.clientWidth).map((element) => element.textContent.slice(0, 60)));

for (const width of [390, 1280]) {
  for (const [name, [path, text]] of Object.entries(pages)) {
    test(`${name} fits ${width} px`, async () => {
      await page.setViewportSize({ width, height: 800 });
      await page.goto("about:blank");
      await page.goto(`${home.http}/#/${typeof path === "string" ? path : path()}`);
      await page.getByRole("main").getByText(text).filter({ visible: true }).first().waitFor();
      const directory = process.env.TERCET_TEST_SCREENSHOTS;
      if (directory) await page.screenshot({ path: `${directory}/layout-${width}-${name}.png`, fullPage: true });
      assert.deepEqual(await overflowing(), []);
      assert.ok((await page.locator("#banner").evaluate((banner) => banner.offsetHeight)) < 130, "the banner is short");
      if (name === "jobs") await page.getByRole("columnheader", { name: "Failed" }).waitFor();
      if (name === "not-found") await page.getByLabel("Find by message ID").waitFor();
    });
  }
}
