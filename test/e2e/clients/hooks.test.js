// Tests the example's hooks with the real SDKs and a node. TestJavaScriptPage runs it in a copy of the example.
import assert from "node:assert/strict";
import { test } from "node:test";
import { context, propagation, SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, SimpleSpanProcessor } from "@opentelemetry/sdk-trace";
import * as Sentry from "@sentry/node";
import { runWorker, topic } from "./lib/tercet/index.js";
import { startTracing } from "./tracing.cjs";

// Sends three messages at once, so that two share a batch, and lets each handler fail.
async function failThreeJobs(name, onStop) {
  const jobs = topic(name);
  const sent = await Promise.all([1, 2, 3].map((n) => jobs.send(n)));
  const stop = new AbortController();
  let calls = 0;
  const fail = () => {
    if (++calls === 3) stop.abort();
    throw new Error("out of stock");
  };
  await runWorker([jobs.handler("g", fail, { retry: () => ({ acknowledge: true }) })], { signal: stop.signal, onStop });
  return sent.map(({ messageId }) => messageId).sort();
}

test("each handler's span is a child of its sender's", async (t) => {
  const exporter = new InMemorySpanExporter();
  const provider = startTracing(new SimpleSpanProcessor({ exporter }));
  t.after(() => [context, propagation, trace].forEach((api) => api.disable()));
  await import("./opentelemetry.js");
  await failThreeJobs("traced", () => provider.forceFlush());
  const [sends, runs] = ["send traced", "process traced"].map((name) => exporter.getFinishedSpans().filter((span) => span.name === name));
  assert.deepEqual(runs.map((span) => span.status.code), Array(3).fill(SpanStatusCode.ERROR));
  assert.deepEqual(runs.map((span) => span.parentSpanContext.spanId).sort(), sends.map((span) => span.spanContext().spanId).sort());
});

test("Sentry gets each failure with its message's ID", async () => {
  const events = [];
  const send = async ([, items]) => ({ statusCode: events.push(...items.filter(([{ type }]) => type === "event")) && 200 });
  Sentry.init({ dsn: "http://key@127.0.0.1/1", defaultIntegrations: false, transport: () => ({ send, flush: async () => true }) });
  await import("./sentry.js");
  const ids = await failThreeJobs("reported", () => Sentry.flush());
  assert.deepEqual(events.map(([, event]) => event.tags.messageId).sort(), ids);
  assert.equal(events[0][1].exception.values[0].value, "out of stock");
});
