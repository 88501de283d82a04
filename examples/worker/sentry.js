// Reports each failed delivery to Sentry. Import this after Sentry.init, and give runWorker `onStop: () => Sentry.flush()`.
import * as Sentry from "@sentry/node";
import { setHooks } from "./lib/tercet/index.js";

setHooks({
  handle: ({ topicName, messageId, deliveryCount }, next) =>
    Sentry.withIsolationScope(async (scope) => {
      scope.setTags({ topic: topicName, messageId, deliveryCount });
      try {
        await next();
      } catch (error) {
        Sentry.captureException(error);
        throw error;
      }
    }),
});
