// Measures each relay's rate beside sendBatch of its language, and the time from a commit to a JavaScript handler.
import { setTimeout as sleep } from "node:timers/promises";
import { declared, flushOutbox, pool, programs, range, runWorker, transaction } from "./support.js";

const [ROWS, ROUNDS, COMMITS] = [20_000, 5, 100];
const payload = "x".repeat(254);
const median = (values) => values.sort((a, b) => a - b)[values.length >> 1];

async function seconds(action) {
  const began = performance.now();
  await action();
  return (performance.now() - began) / 1000;
}

const inPython = async (...args) => Number((await programs.Python.run(args)).stdout);
const timers = {
  JavaScript: {
    batch: (topic) => seconds(() => topic.sendBatch(range(ROWS).map(() => ({ payload })))),
    relay: () => seconds(() => flushOutbox(pool)),
  },
  Python: { batch: (topic) => inPython("time_batch", topic.name, ROWS, payload), relay: () => inPython("time_flush") },
};

/** Copies one real row, with a new idempotency key for each copy. */
async function fill(topic) {
  await transaction((tx) => topic.sendInTransaction(tx, payload));
  await pool.query(`INSERT INTO tercet_outbox (prefix, topic, headers, body)
    SELECT prefix, topic, headers || jsonb_build_object('vqs-idempotency-key', 'outbox-' || gen_random_uuid()), body
    FROM tercet_outbox, generate_series(2, ${ROWS})`);
}

async function latency(program) {
  const [topic, stopping, times] = [await declared(), new AbortController(), []];
  let handled;
  const worker = runWorker([topic.handler("g", () => handled(performance.now()))], { signal: stopping.signal });
  const stopRelay = program.start(["relay"]);
  for (let i = 0; i <= COMMITS; i++) {
    await sleep(Math.random() * 100); // so that commits fall anywhere between two polls
    const arrival = new Promise((resolve) => (handled = resolve));
    let committing;
    await transaction((tx) => topic.sendInTransaction(tx, payload).then(() => (committing = performance.now())));
    times.push((await arrival) - committing);
  }
  stopping.abort();
  await Promise.all([worker, stopRelay()]);
  return median(times.slice(1)); // the first includes the relay's start
}

for (const [language, timer] of Object.entries(timers)) {
  const [batch, relay] = [[], []];
  for (let round = 0; round < ROUNDS; round++) {
    batch.push(ROWS / (await timer.batch(await declared())));
    await fill(await declared());
    relay.push(ROWS / (await timer.relay()));
    if ((await pool.query("SELECT FROM tercet_outbox")).rowCount > 0) throw new Error("rows were not sent");
  }
  const [rows, messages, ms] = [median(relay), median(batch), await latency(programs[language])].map(Math.round);
  console.log(`${language}: relay ${rows} rows/s, sendBatch ${messages} messages/s, commit to handler ${ms} ms`);
}
