// Starts Chromium and talks to the cluster that `tercet dev -o json` describes in the variable CLUSTER.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { chromium } from "playwright-core";

export const cluster = JSON.parse(process.env.CLUSTER);
// A follower serves the pages, so they outlive the leader.
export const home = cluster.nodes.find((node) => node.id !== cluster.leader);

export const launch = () => chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
});

let bearer = "";

export function useToken(secret) {
  bearer = secret;
}

export async function api(method, path, body, headers = {}) {
  const plain = body === undefined || typeof body === "string" || body instanceof Uint8Array;
  const response = await fetch(home.http + path, { method, body: plain ? body : JSON.stringify(body), headers: { Authorization: `Bearer ${bearer}`, ...headers } });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
  return headers.Accept ? text.split("\n").filter(Boolean).map((line) => JSON.parse(line)) : text && JSON.parse(text);
}

export const send = async (topic, body, headers) => (await api("POST", `/api/v3/topic/${topic}`, body, headers)).messageId;

export const receive = (topic, group, max = 10) =>
  api("POST", `/api/v3/topic/${topic}/consumer/${group}`, undefined, { Accept: "application/x-ndjson", "Vqs-Max-Messages": max, "Vqs-Visibility-Timeout-Seconds": 600 });

export const fail = (topic, group, message, reason) =>
  api("PATCH", `/api/v3/topic/${topic}/consumer/${group}/lease/${message.receiptHandle}`, { visibilityTimeoutSeconds: 0, release: true, reason });

/** Sends commands to the Valkey port, and returns the open connection once all have a reply. */
export async function valkey(...commands) {
  const [host, port] = home.valkey.split(":");
  const socket = connect(Number(port), host).on("error", () => {});
  for (const args of commands) {
    const parts = [`*${args.length}\r\n`, ...args.flatMap((arg) => [`$${Buffer.byteLength(arg)}\r\n`, arg, "\r\n"])];
    socket.write(Buffer.concat(parts.map((part) => Buffer.from(part))));
    await once(socket, "data");
  }
  return socket;
}
