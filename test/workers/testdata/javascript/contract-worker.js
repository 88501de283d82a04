import { consume } from "./lib/tercet/consume.js";
import { FinalError, Snooze } from "./lib/tercet/index.js";

const { env } = process;

async function handler(payload, { messageId, deliveryCount, signal }) {
  const url = `${env.CONTRACT_HANDLER_URL}?id=${messageId}&count=${deliveryCount}`;
  const response = await fetch(url, { method: "POST", body: JSON.stringify(payload), signal });
  const text = await response.text();
  if (text.startsWith("final")) throw new FinalError(text);
  if (text.startsWith("snooze")) throw new Snooze(1);
  if (response.status !== 200) throw new Error(text);
}

// Loading fetch blocks the event loop, which would use up a part of the first lease.
await fetch("data:,");

const stop = new AbortController();
process.on("SIGTERM", () => stop.abort());

await consume(env.CONTRACT_TOPIC, env.CONTRACT_GROUP, handler, {
  concurrency: Number(env.CONTRACT_CONCURRENCY),
  visibilityTimeoutSeconds: Number(env.CONTRACT_LEASE_SECONDS),
  shutdownTimeoutSeconds: Number(env.CONTRACT_SHUTDOWN_SECONDS),
  start: env.CONTRACT_START,
  signal: stop.signal,
});
process.exit(0);
