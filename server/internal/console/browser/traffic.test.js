// What somebody sees who points valkey-benchmark at a new cluster. TestBrowserValkeyTraffic starts the cluster.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { after, before, test } from "node:test";
import { cluster, home, launch } from "./cluster.js";

const busy = "[1-9][\\d,]+/s";
const errors = [];
const benchmarks = [];
let browser, page;

const region = (name) => page.getByRole("region", { name, exact: true });
const tile = (label, value) => page.locator(".tiles > div").filter({ hasText: new RegExp(`^${label}${value}$`) }).waitFor();
const chart = () => page.getByRole("img", { name: /^Commands per second over the last/ });
const screenshot = (name) => process.env.TERCET_TEST_SCREENSHOTS && page.screenshot({ path: `${process.env.TERCET_TEST_SCREENSHOTS}/console-traffic-${name}.png`, fullPage: true });

before(async () => {
  browser = await launch();
  page = await browser.newPage();
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
  page.on("pageerror", (error) => errors.push(error.stack));
});
after(async () => {
  for (const benchmark of benchmarks) benchmark.kill();
  await browser.close();
  assert.deepEqual(errors, []);
});

test("the overview sums the commands and clients of all nodes", async () => {
  await page.goto(home.http);
  await page.getByText("No topics yet").waitFor();
  // Each node gets another command, from two clients.
  for (const [i, command] of [["SET", "greeting", "hello"], ["INCR", "visits"], ["GET", "greeting"]].entries()) {
    const [host, port] = cluster.nodes[i].valkey.split(":");
    benchmarks.push(spawn("valkey-benchmark", ["-h", host, "-p", port, "-c", "2", "--rps", "100", "-n", "30000", ...command], { stdio: "ignore" }));
  }
  await tile("Commands", busy);
  await tile("Connected clients", "6");
  await tile("Keys", "2");
  await screenshot("overview");
});

test("the Valkey page has a chart and the busiest commands", async () => {
  await region("Valkey").getByRole("link").click();
  for (const command of ["SET", "INCR", "GET"]) {
    await region("Busiest commands").getByRole("row", { name: new RegExp(`^${command} ${busy}$`) }).waitFor();
  }
  await chart().hover();
  await page.locator(".cursor").getByText(/\d\/s$/).waitFor();
  await screenshot("valkey");
});

test("both pages name a silent node, and show the others", async (t) => {
  const silent = cluster.nodes.find((node) => node !== home && node.id !== cluster.leader);
  t.after(() => process.kill(silent.pid, "SIGCONT"));
  process.kill(silent.pid, "SIGSTOP");
  await page.reload();
  await page.getByText(`The clients and commands of ${silent.id} are missing.`).waitFor();
  await chart().waitFor();
  await page.goto(home.http);
  await region("Valkey").getByText(`The Valkey traffic of ${silent.id} is missing.`).waitFor();
  await tile("Connected clients", "4");
  await tile("Commands", busy);
  await screenshot("silent");
});
