// Under OpenTelemetry's HTTP instrumentation, a message has its own caller's baggage or none, whatever the load.
// This is CommonJS, because the instrumentation patches node:http when that is required.
const assert = require("node:assert/strict");
const { test } = require("node:test");
const { context, propagation, ROOT_CONTEXT } = require("@opentelemetry/api");
const { registerInstrumentations } = require("@opentelemetry/instrumentation");
const { HttpInstrumentation } = require("@opentelemetry/instrumentation-http");
const { startTracing } = require("./tracing.cjs");

startTracing();
registerInstrumentations({ instrumentations: [new HttpInstrumentation()] });
const { setHooks, topic } = require("../../../clients/js/dist/cjs/index.js");

const hooks = { send: ({ headers }, next) => (propagation.inject(context.active(), headers), next()) };

for (const hooked of [true, false]) {
  for (const [load, tenants, padding] of [["alone", 1, 0], ["behind another", 2, 0], ["in a batch", 5, 0], ["large", 2, 2 << 20]]) {
    test(`a message that is sent ${load}, ${hooked ? "with" : "without"} a hook`, async () => {
      const { newTopic, range, stored } = await import("../../../clients/js/test/cluster/support.js");
      const jobs = topic(newTopic().name);
      setHooks(hooked ? hooks : {});
      await Promise.all(range(tenants).map((n) => {
        const tenant = propagation.setBaggage(ROOT_CONTEXT, propagation.createBaggage({ tenant: { value: `${n}` } }));
        return context.with(tenant, () => jobs.send(" ".repeat(padding), { key: `${n}` }));
      }));
      const got = (await stored(jobs)).map(({ headers }) => headers).sort((a, b) => a["tercet-key"] - b["tercet-key"]);
      assert.deepEqual(got, range(tenants).map((n) => ({ "tercet-key": `${n}`, ...(hooked && { baggage: `tenant=${n}` }) })));
    });
  }
}
