// What the tests share: where the cluster is, clients of it, and its clock.
import * as newest from "queue-newest";

const { BufferTransport, StreamTransport } = newest;

const roles = (process.env.TERCET_NODES ?? "").split(",").filter(Boolean);
if (roles.length === 0) {
  throw new Error("TERCET_NODES is not set: run these tests through `go test ./test/e2e -run TestSDK`");
}

// nodes are the nodes to talk to, each with its role and base URL. The first one leads.
export const nodes = roles.map((entry) => {
  const [role, url] = entry.split("=");
  return { role, url };
});

// With TERCET_SPREAD, each node is in another cell, and every topic is spread over all cells just before its first use. Its value is
// the number of nodes to send through.
export const spread = Number(process.env.TERCET_SPREAD ?? 0);
if (spread) {
  const { fetch } = globalThis;
  const spreading = new Map();
  const spreadTopic = async (topic) => {
    for (const [method, path, body] of [["PUT", "", "{}"], ["POST", "/spread"]]) {
      const response = await fetch(new URL(`/v1/topics/${topic}${path}`, nodes[0].url), { method, body });
      const text = await response.text();
      if (!response.ok) throw new Error(`spread ${topic}: ${response.status} ${text}`);
    }
  };
  globalThis.fetch = async (url, options) => {
    const topic = /\/api\/v3\/topic\/([\w-]+)(\/|$)/.exec(url)?.[1];
    if (topic && !spreading.has(topic)) spreading.set(topic, spreadTopic(topic));
    await spreading.get(topic);
    return fetch(url, options);
  };
}

// client makes an unmodified client of one node, of the newest release.
export const client = (node, options) => clientOf(newest, node, options);

// clientOf does so with any release of the package.
export function clientOf(sdk, node, options = {}) {
  return new sdk.PollingQueueClient({
    region: "iad1",
    resolveBaseUrl: () => new URL(node.url),
    token: "any",
    deploymentId: null,
    ...options,
  });
}

export const binary = (node) => client(node, { transport: new BufferTransport() });
export const streaming = (node) => client(node, { transport: new StreamTransport() });

// advance moves the clock of the whole cluster, which runs with --virtual-clock. It stands still for those who hold a message, for
// waitSeconds at most: 0 is for messages that nobody works on any more.
export async function advance(node, seconds, waitSeconds) {
  const response = await fetch(new URL("/v1/clock/advance", node.url), {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ seconds, waitSeconds }),
  });
  const text = await response.text();
  if (!response.ok) throw new Error(`advance the clock: ${response.status} ${text}`);
}

// collect receives until nothing is left and returns what the handler got.
export async function collect(queue, topic, group, options = {}) {
  const got = [];
  for (;;) {
    const result = await queue.receive(topic, group, async (payload, metadata) => void got.push({ payload, metadata }), {
      limit: 10,
      ...options,
    });
    if (!result.ok) {
      if (result.reason !== "empty") throw new Error(`receive: ${result.reason}`);
      return got;
    }
  }
}

// A gate is a promise that somebody else resolves.
export function gate() {
  let open;
  const opened = new Promise((resolve) => (open = resolve));
  return { open, opened };
}

export class HandlerError extends Error {}
