// Needs a cluster whose certificate is from the CA in the file CA_FILE, which this process does not trust at its start.
import assert from "node:assert/strict";
import { test } from "node:test";
import { runWorker } from "tercet-queue";
import * as push from "tercet-queue/push";
import { exchangeInThread } from "../../build/modules/thread.js";
import { newTopic, startProgram, url } from "./support.js";

const { CA_FILE } = process.env;

test("a TERCET_CA without a certificate is named at once", async () => {
  for (const [file, want] of [[`${CA_FILE}.absent`, /cannot read TERCET_CA.*ENOENT/], ["package.json", /has no certificate/]]) {
    process.env.TERCET_CA = file;
    await assert.rejects(newTopic().send(1), want);
    await assert.rejects(push.send("t", 1), want);
    await assert.rejects(runWorker([newTopic().handler("g", () => {})], { signal: new AbortController().signal }), want);
  }
});

test("it is not needed for a node that the process trusts", async (t) => {
  const env = { TERCET_CA: "absent", NODE_EXTRA_CA_CERTS: CA_FILE };
  const sender = startProgram(t, `return topic("${newTopic().name}").send(1)`, env);
  assert.equal(await sender.status, 0, sender.output);
});

// The client remembers which addresses need the CA, so each case has a process or an address of its own.
test("the push helper, a worker's second thread, a sender and a worker trust it", async (t) => {
  process.env.TERCET_CA = CA_FILE;
  const [jobs, other] = [newTopic(), url.replace("127.0.0.1", "localhost")];
  await push.send(jobs.name, 1);
  assert((await push.receive(jobs.name, "polled", () => {})).ok);
  const probe = { url: `${other}/livez`, method: "GET", headers: {}, body: Buffer.alloc(0), timeoutSeconds: 60 };
  const alive = setInterval(() => {}, 1000); // the thread does not keep the process alive
  t.after(() => clearInterval(alive));
  assert.equal((await exchangeInThread(probe)).status, 200);
  const code = `process.env.TERCET_CA = ${JSON.stringify(CA_FILE)};
    const jobs = topic("${newTopic().name}");
    return jobs.send(2).then(() => runWorker([jobs.handler("g", (n) => n === 2 && process.kill(process.pid))]))`;
  const worker = startProgram(t, code, { TERCET_CA: "" });
  assert.equal(await worker.status, 0, worker.output);
});
