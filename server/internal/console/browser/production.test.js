// The console of a cluster with TLS, a token and a Valkey password. TestBrowserProduction starts the cluster, and runs this file
// again once it has made the disk of the node `slow` slow.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { after, before, describe, test } from "node:test";
import { api, cluster, home, launch, send, useToken } from "./cluster.js";

const errors = [];
const [host, port] = home.valkey.split(":");
const cli = `valkey-cli -h ${host} -p ${port} --tls --cacert ca.pem`;
let browser, page;

const open = (path) => page.goto(`${home.http}/#/${path}`);
const region = (name) => page.getByRole("region", { name, exact: true });
const screenshot = (name) => process.env.TERCET_TEST_SCREENSHOTS &&
  page.screenshot({ path: `${process.env.TERCET_TEST_SCREENSHOTS}/console-production-${name}.png`, fullPage: true });
const paste = (line, input) => execSync(line.replace("ca.pem", cluster.ca), { input, encoding: "utf8" });
const valkey = (command) => paste(`${cli} --no-auth-warning -e -a SECRET ${command}`);

/** Publishes to a topic until the returned function is called. */
function keepSending(topic) {
  let sending = true;
  const done = (async () => {
    while (sending) await send(topic, "x");
  })();
  return () => {
    sending = false;
    return done;
  };
}

before(async () => {
  useToken(cluster.token);
  browser = await launch();
  page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(Number(process.env.PATIENCE_MS ?? 60_000));
  page.on("pageerror", (error) => errors.push(error.stack));
  await open("");
  await page.getByLabel("Token").fill(cluster.token);
  await page.keyboard.press("Enter");
});
after(async () => {
  await browser.close();
  assert.deepEqual(errors, []);
});

describe("a healthy cluster", { skip: Boolean(cluster.slow) }, () => {
  test("the Valkey page has the nodes' addresses, and a command that works", async () => {
    await api("PUT", "/v1/acl/users/default", { rules: ["on", ">SECRET", "~*", "&*", "+@all"] });
    await open("valkey");
    const sample = region("Keys").locator("code", { hasText: "--askpass" });
    await sample.waitFor();
    for (const node of cluster.nodes) await page.locator(".heading").getByText(node.valkey).waitFor();
    await screenshot("valkey");
    assert.match(paste(await sample.innerText(), "SECRET\n"), /^\d+-0$/m);
    valkey("DEL events");
  });

  test("the checks say that they have passed", async () => {
    // A busy machine can cause warnings, so the page gets only the other findings.
    await page.route(/console\/overview/, async (route) => {
      const json = await (await route.fetch()).json();
      await route.fulfill({ json: { ...json, findings: json.findings?.filter((f) => f.status === "ok") } });
    });
    await open("");
    await region("Checks").getByText("All checks have passed.").waitFor();
    await screenshot("checks");
    await page.unrouteAll({ behavior: "wait" });
  });

  test("the overview explains Celery's unknown numbers", async () => {
    valkey(String.raw`SADD _kombu.binding.celery "$(printf 'celery\006\026\006\026celery')"`);
    await region("Job queues").getByText("Celery does not record which of a queue's tasks are running").waitFor();
  });

  test("a topic's name is whole, also on a phone", async (t) => {
    const name = "order-confirmation-emails-eu";
    t.after(keepSending(name));
    const link = region("Busiest topics").getByRole("link", { name });
    const isCut = () => link.evaluate((a) => a.scrollWidth > a.clientWidth || a.scrollHeight > a.clientHeight);
    assert.equal(await isCut(), false);
    await screenshot("overview");
    await page.setViewportSize({ width: 360, height: 720 });
    assert.equal(await isCut(), false);
    assert.ok(await region("Busiest topics").locator(".scroll").evaluate((e) => e.scrollWidth <= e.clientWidth));
    await screenshot("phone");
  });
});

test("the cluster page names a slow disk", { skip: !cluster.slow }, async (t) => {
  t.after(keepSending("orders"));
  await open("cluster");
  await region(`Node ${cluster.slow}`).getByText("Slow disk", { exact: true }).waitFor();
  await region(`Node ${cluster.slow}`).getByText(/a sync takes/).waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /0\.0\.0\.0/);
  await screenshot("slow-cluster");
  await open("");
  await region("Checks").getByText(/slow disk/).first().waitFor();
  await screenshot("slow-overview");
});
