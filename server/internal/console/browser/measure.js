// Creates 10,000 topics, then measures page loads with a backlog of 10 million (argument "pages") or what an open console costs ("cost").
// docs/benchmarks.md has the command.
// It needs Linux, a cluster without tokens and the variable TERCET, the path of the binary.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { api, cluster, home, launch, send } from "./cluster.js";

const topics = 10_000;
const backlog = 10_000_000;
const pairs = 7;
// A multiple of the sampling interval, so that every window holds as many samples.
const windowSeconds = 10;
// With this many topics, the health checks run once a minute.
const idleWindows = 60 / windowSeconds;

async function repeat(times, action) {
  let next = 0;
  await Promise.all(Array.from({ length: 64 }, async () => {
    while (next < times) await action(next++);
  }));
}

/** Publishes in the background until the returned process is killed. */
const publish = (topic, ...flags) => spawn(process.env.TERCET, ["bench", "publish", "--server", cluster.nodes.map((n) => n.http).join(), "--topic", topic,
  "--retention", "1h", "--probe", "0", "--warmup", "0s", "--duration", "5m", ...flags], { stdio: ["ignore", "ignore", "inherit"] });

const published = async (topic) => (await api("GET", `/v1/topics/${topic}`)).published;

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** CPU time of the three nodes, in units of 10 ms. */
const cpuTicks = () => cluster.nodes.reduce((sum, node) => {
  const fields = readFileSync(`/proc/${node.pid}/stat`, "utf8").split(" ");
  return sum + Number(fields[13]) + Number(fields[14]);
}, 0);

async function perSecond(counter, seconds) {
  const [before, start] = [await counter(), performance.now()];
  await sleep(seconds * 1000);
  return ((await counter()) - before) / ((performance.now() - start) / 1000);
}

async function measurePages(browser) {
  const fill = publish("big", "--publishers", "16", "--batch", "100", "--size", "32");
  while (fill.exitCode === null && (await published("big")) < backlog) await sleep(200);
  fill.kill();
  console.log(`${topics} topics, backlog ${await published("big")}`);
  await sleep(2000);

  for (const path of ["", "topics", "topics?sort=ready&search=topic", "topics/big", "topics/big/groups/g", "topics/big/messages", "topics/big/messages?state=ready", "dead-letters", "subscriptions", "cluster", "valkey"]) {
    const times = [];
    for (let i = 0; i < 3; i++) {
      const page = await browser.newPage(); // with an empty cache
      await page.addInitScript(() => new MutationObserver(() => {
        if (document.querySelector("main .card")) window.drawnAt ??= performance.now();
      }).observe(document, { childList: true, subtree: true }));
      await page.goto(`${home.http}/#/${path}`);
      times.push(Math.round(await (await page.waitForFunction(() => window.drawnAt)).jsonValue()));
      await page.close();
    }
    console.log(`#/${path}: ${times.join(", ")} ms`);
  }
}

/** Returns the requests that the overview makes in one period, with their offsets in ms. */
async function recordPolls(browser, periodMs) {
  const page = await browser.newPage();
  await page.goto(home.http);
  await page.waitForSelector("main .card");
  const [polls, start] = [[], performance.now()];
  page.on("request", (request) => polls.push({ url: request.url(), at: performance.now() - start }));
  await sleep(periodMs);
  return polls;
}

// The browser's requests are replayed without it, because a console's browser does not run on the nodes' processors.
async function measureCost(browser) {
  const polls = await recordPolls(browser, windowSeconds * 1000);
  await browser.close();
  console.log(`an open console makes ${polls.length} requests in ${windowSeconds} s`);
  const replay = (open) => Promise.all((open ? polls : []).map(async ({ url, at }) => {
    await sleep(at);
    const response = await fetch(url);
    assert.ok(response.ok, `${url}: ${response.status}`);
    await response.arrayBuffer();
  }));
  const measure = async (counter, open) => (await Promise.all([perSecond(counter, windowSeconds), replay(open)]))[0];

  for (const open of [false, true]) {
    let sum = 0;
    for (let i = 0; i < idleWindows; i++) sum += await measure(cpuTicks, open);
    console.log(`no traffic, console ${open ? "open" : "closed"}: the nodes use ${(sum / idleWindows).toFixed(1)} % of a core`);
  }

  const load = publish("load", "--publishers", "64", "--size", "256");
  await sleep(10_000);
  const ratios = [];
  for (let i = 0; i < pairs; i++) {
    const rates = new Map();
    for (const open of i % 2 ? [true, false] : [false, true]) rates.set(open, await measure(() => published("load"), open));
    ratios.push(rates.get(true) / rates.get(false));
    console.log(`publishes a second: ${Math.round(rates.get(false))} closed, ${Math.round(rates.get(true))} open`);
  }
  console.log(`open / closed: median ${median(ratios).toFixed(3)}, from ${Math.min(...ratios).toFixed(3)} to ${Math.max(...ratios).toFixed(3)}`);
  load.kill();
}

const existing = (await api("GET", "/v1/console/topics?limit=1")).total;
await repeat(existing < topics ? topics : 0, async (i) => {
  await api("PUT", `/v1/topics/topic-${i}/groups/g`, {});
  await send(`topic-${i}`, "x");
});
for (const topic of ["big", "load"]) await api("PUT", `/v1/topics/${topic}/groups/g`, {});
const browser = await launch();
await (process.argv[2] === "cost" ? measureCost : measurePages)(browser);
await browser.close();
