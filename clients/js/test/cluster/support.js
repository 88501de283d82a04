// The tests in this folder need a cluster in TERCET_URL. Those of test/e2e/javascript_test.go start one for them.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { buffer } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { runWorker, topic } from "tercet-queue";

export const { TERCET_URL: url, TERCET_TOKEN: token = "none" } = process.env;
assert(url, "set TERCET_URL");

export const range = (length) => Array.from({ length }, (_, i) => i);
export const batchOf = (length) => range(length).map((payload) => ({ payload }));
export const newTopic = (schema) => topic(`t-${randomUUID()}`, schema);
export const groupOf = ({ name }) => call("GET", `/v1/topics/${name}/groups/g?rates=false`);

export async function call(method, path, body) {
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const response = await fetch(url + path, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert(response.ok, text);
  return text && JSON.parse(text);
}

/** Returns a topic that refuses a delay above a day. */
export async function cappedTopic() {
  const capped = newTopic();
  await call("PUT", `/v1/topics/${capped.name}`, { retentionMaxSeconds: 86_400 });
  return capped;
}

export async function declared(settings, schema) {
  const made = newTopic(schema);
  await call("PUT", `/v1/topics/${made.name}`, {});
  await call("PUT", `/v1/topics/${made.name}/groups/g`, { settings: { park: true, ...settings } });
  return made;
}

export async function until(condition) {
  for (const deadline = Date.now() + 60_000; ; await setTimeout(20)) {
    const result = await condition();
    if (result) return result;
    assert(Date.now() < deadline, `timed out waiting for ${condition}`);
  }
}

export function inState(of, { messageId }, state) {
  return until(() => of.status(messageId, "g").then((status) => status.state === state && status));
}

export function setEnv(t, variables) {
  Object.assign(process.env, variables);
  t.after(() => Object.assign(process.env, { TERCET_URL: url, TERCET_TOKEN: token }));
}

/** Runs a worker, and returns the function that stops it. */
export function startWorker(t, handlers, options) {
  const stopping = new AbortController();
  const ended = runWorker(handlers, { ...options, signal: stopping.signal });
  const stop = () => (stopping.abort(), ended);
  t.after(stop);
  return stop;
}

/** Runs a program that has `topic` and `runWorker`. */
export function startProgram(t, code, env) {
  const source = `import("${new URL("../../dist/esm/index.js", import.meta.url)}").then(({ topic, runWorker }) => { ${code} })`;
  const child = spawn(process.execPath, ["-e", source], { env: { ...process.env, ...env } });
  const program = { child, output: "", status: once(child, "close").then(([code]) => code) };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (program.output += text));
  t.after(() => child.kill("SIGKILL"));
  return program;
}

export async function listen(t, handle) {
  const server = createServer(handle).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return Object.assign(server, { url: `http://127.0.0.1:${server.address().port}` });
}

export async function closedURL(t) {
  return (await listen(t)).close().url;
}

/** Starts a proxy. `handle` gets each request and the function that forwards it, and returns the response or nothing. */
export async function proxy(t, handle, target = url) {
  return listen(t, async (incoming, response) => {
    const { method, url: path, headers } = incoming;
    try {
      const body = await buffer(incoming);
      const reply = await handle({ method, path, headers, body }, async () => {
        const [upstream] = await once(request(target + path, { method, headers }).end(body), "response");
        return { status: upstream.statusCode, headers: upstream.headers, body: await buffer(upstream) };
      });
      response.writeHead(reply.status, reply.headers).end(reply.body);
    } catch {
      response.destroy();
    }
  });
}

/** Returns the stored messages in their order, without the client. */
export async function stored({ name }, filter = "") {
  const all = [];
  for (let from = 0; ; ) {
    const { messages, next } = await call("GET", `/v1/topics/${name}/messages?limit=1000&from=${from}${filter}`);
    all.push(...messages.map((m) => ({ ...m, payload: m.body && JSON.parse(Buffer.from(m.body, "base64")) })));
    if (!(from = next)) return all;
  }
}
