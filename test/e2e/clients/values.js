// TestValues describes this program.
import { createServer } from "node:http";
import * as push from "./lib/tercet.js";
import { consume } from "./lib/tercet/consume.js";
import { runWorker, topic } from "./lib/tercet/index.js";
import { send } from "./lib/tercet/send.js";

const values = topic("values");
const report = (handler) => (value, { headers }) => console.log(`got ${handler} ${headers.case} ${JSON.stringify(value)}`);
const senders = {
  "js-typed": values.send,
  "js-batch": (payload, options) => values.sendBatch([{ payload, ...options }, { payload, ...options }]),
  "js-plain": (payload, options) => send("values", payload, options),
  "js-push": (payload, options) => push.send("values", payload, options),
};

const routes = {
  "/js-push-typed": push.handleNodeCallback(values.handler("js-push-typed", report("js-push-typed"))),
  "/js-push-plain": push.handleNodeCallback(report("js-push-plain")),
};
createServer((req, res) => routes[req.url](req, res)).listen(process.env.PORT, "127.0.0.1");
runWorker([values.handler("js-typed", report("js-typed"))]);
consume("values", "js-plain", report("js-plain"), { concurrency: 10 });
for (const [name, sender] of Object.entries(senders)) {
  await Promise.all(JSON.parse(process.env.VALUES).map((value, i) => sender(value, { headers: { case: `${name}/${i}` } })));
}
