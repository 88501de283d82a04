// Finds and retries a framework's jobs. TestBrowserQueueJobs starts the node.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { api, home, launch, valkey } from "./cluster.js";

const markup = '<img src=x onerror="document.title=1">';
let browser, page, socket;

before(async () => {
  const now = Date.now();
  const failed = Array.from({ length: 60 }, (_, i) => [
    ["HSET", `bull:mail:${i}`, "name", "welcome", "timestamp", String(now), "finishedOn", String(now), "atm", "3", "opts", "{}", "data", JSON.stringify({ to: `user${i}` }),
      "failedReason", i % 20 ? "ECONNRESET" : markup, "stacktrace", '["at send (mail.js:7)"]', ...(i === 20 ? ["parentKey", "bull:mail:p"] : [])],
    ["ZADD", "bull:mail:failed", String(now - 60 + i), String(i)]]);
  socket = await valkey(["HSET", "bull:mail:meta", "opts.maxLenEvents", "10000", "version", "bullmq:6.9.14"], ...failed.flat());
  browser = await launch();
  page = await browser.newPage();
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
});
after(async () => {
  socket?.destroy();
  await browser?.close();
});

const main = () => page.getByRole("main");
const dialog = () => page.getByRole("dialog");
const inState = async (state) => ((await api("GET", `/v1/job-queues/jobs?queue=bull:mail&state=${state}`)).jobs ?? []).map((job) => job.id);

test("the count of failed jobs leads to a job, which can be retried", async () => {
  await page.goto(`${home.http}/#/jobs`);
  await main().getByRole("link", { name: "60", exact: true }).click();
  await main().getByRole("link", { name: "Next" }).click();
  await main().getByRole("link", { name: "7", exact: true }).click();
  for (const text of ["mail.js:7", "ECONNRESET", "user7", "welcome"]) await main().getByText(text).waitFor();
  await main().getByRole("button", { name: "Retry" }).click();
  await dialog().getByRole("button", { name: "Retry" }).click();
  await main().getByText("Waiting", { exact: true }).waitFor();
  assert.deepEqual(await inState("waiting"), ["7"]);
});

test("all that match are counted first, and later failures are left", async () => {
  await page.goto(`${home.http}/#/jobs/list?queue=bull:mail&db=0&state=failed`);
  await page.getByRole("region", { name: "Failed" }).waitFor();
  await main().getByRole("searchbox", { name: "Text in the arguments" }).fill("onerror");
  await page.keyboard.press("Enter");
  await main().getByText("Searched 59 jobs.").waitFor();
  assert.equal(await main().getByText(markup, { exact: true }).count(), 3);
  await main().getByRole("button", { name: "Retry all that match" }).click();
  await dialog().getByText("This retries 2 jobs.").waitFor();
  await dialog().getByText('queue.getJob("20")').waitFor();
  (await valkey(["ZADD", "bull:mail:failed", String(Date.now()), "0"])).destroy();
  await dialog().getByRole("button", { name: "Retry" }).click();
  await page.getByText("Refused 1: The job has a parent.").waitFor();
  assert.deepEqual(await inState("waiting"), ["40", "7"]);
});

test("a job with a parent has its library's command instead of the button", async () => {
  await main().getByRole("searchbox", { name: "Find by job ID" }).fill("20");
  await page.keyboard.press("Enter");
  await main().getByText("The job has a parent.").waitFor();
  assert.equal(await main().getByRole("button", { name: "Retry" }).count(), 0);
  await page.goto(`${home.http}/#/jobs/job?queue=bull:mail&db=0&id=mistyped`);
  await main().getByText("No failed, running, delayed or waiting job has this ID").waitFor();
});

// The first step is cut short, and the second is held back.
test("a search shows its progress between steps", async () => {
  const { promise: released, resolve: release } = Promise.withResolvers();
  await page.route("**/v1/job-queues/jobs?*", async (route) => {
    const url = new URL(route.request().url());
    if (url.searchParams.has("cursor")) await released;
    else url.searchParams.set("limit", "1");
    await route.continue({ url: url.href });
  });
  await page.goto(`${home.http}/#/jobs/list?queue=bull:mail&db=0&text=user5`);
  await main().getByText("Examined 2 of 60 jobs.").waitFor();
  release();
  await main().getByText("Searched 60 jobs.").waitFor();
  assert.equal(await main().getByRole("row").count(), 1 + 11);
});

test("a search whose step fails keeps its jobs, and can be continued", async () => {
  await page.unrouteAll();
  await page.route("**/v1/job-queues/jobs?*", (route) => {
    const url = new URL(route.request().url());
    url.searchParams.set("limit", "1");
    return url.searchParams.has("cursor") ? route.abort() : route.continue({ url: url.href });
  });
  await page.goto(`${home.http}/#/jobs/list?queue=bull:mail&db=0&text=user4`);
  await main().getByText("The node does not respond.").waitFor();
  await main().getByText("user49").waitFor();
  await page.unrouteAll();
  await main().getByRole("link", { name: "Next" }).click();
  await main().getByText("user48").waitFor();
});
