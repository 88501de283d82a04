// Continues a sender's trace in its handler. Import this after registering a tracer provider.
import { context, propagation, ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { setHooks } from "./lib/tercet/index.js";

/** @type {(name: string, kind: SpanKind, parent: typeof ROOT_CONTEXT, run: () => Promise<void>) => Promise<void>} */
function inSpan(name, kind, parent, run) {
  return trace.getTracer("tercet").startActiveSpan(name, { kind }, parent, async (span) => {
    try {
      await run();
    } catch (error) {
      span.setStatus({ code: SpanStatusCode.ERROR, message: String(error) });
      throw error;
    } finally {
      span.end();
    }
  });
}

setHooks({
  send: ({ topic, headers }, next) =>
    inSpan(`send ${topic}`, SpanKind.PRODUCER, context.active(), () => {
      propagation.inject(context.active(), headers);
      return next();
    }),
  handle: ({ topicName, headers }, next) =>
    inSpan(`process ${topicName}`, SpanKind.CONSUMER, propagation.extract(ROOT_CONTEXT, headers), next),
});
