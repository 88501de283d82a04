// Where the table is, and what a relay costs the database.
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { Relay } from "../../../../clients/js/build/modules/outbox-relay.js";
import { runWorker } from "../../../../clients/js/build/modules/worker.js";
import {
  cappedTopic, flushOutbox, newTopic, OUTBOX_MIGRATION, OUTBOX_SCHEMA, pool, programs, range, startWorker, stored, transaction, until,
} from "./support.js";

const count = async (table) => (await pool.query(`SELECT FROM ${table}`)).rowCount;
const commit = (topic, payload, options) => transaction((tx) => topic.sendInTransaction(tx, payload, options));
const reset = (statements) => pool.query(`DROP TABLE IF EXISTS tercet_outbox; DROP SCHEMA IF EXISTS tercet_queue CASCADE; ${statements}`);
afterEach(() => reset(OUTBOX_SCHEMA));

/** Writes one row in each language. */
async function write(topic) {
  await commit(topic, 1);
  await programs.Python.run(["send_bytes", topic.name]);
}

for (const [language, program] of Object.entries(programs)) {
  test(`${language} relays the table in its own schema, and the migration can be repeated`, async () => {
    await reset(OUTBOX_MIGRATION);
    await write(newTopic());
    await pool.query(OUTBOX_MIGRATION);
    assert.equal(await count("tercet_queue.tercet_outbox"), 2);
    await program.run(["flush"]);
    assert.equal(await count("tercet_queue.tercet_outbox"), 0);
  });

  test(`${language} relays the table that older relays know, if there is one`, async () => {
    await reset(OUTBOX_MIGRATION + OUTBOX_SCHEMA);
    await write(newTopic());
    assert.equal(await count("tercet_outbox"), 2);
    await program.run(["flush"]);
    assert.equal(await count("tercet_outbox"), 0);
    assert.equal((await program.run(["schema"])).stdout, OUTBOX_SCHEMA);
  });

  test(`${language}'s relay takes no predicate lock where SERIALIZABLE is the default`, async (t) => {
    const client = await pool.connect();
    t.after(() => client.release(true));
    await commit(newTopic(), 1);
    // Postgres keeps a transaction's predicate locks until those that overlap it have ended.
    await client.query("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1");
    await program.run(["flush"], { PGOPTIONS: "-c default_transaction_isolation=serializable" });
    assert.equal(await count("pg_locks WHERE mode = 'SIReadLock'"), 0);
  });
}

test("the migration needs no privilege on the database if the schema exists", async () => {
  await reset("CREATE ROLE migrator; CREATE SCHEMA tercet_queue AUTHORIZATION migrator");
  await transaction((tx) => tx.query(`SET LOCAL ROLE migrator; ${OUTBOX_MIGRATION}`));
  assert.equal(await count("tercet_queue.tercet_outbox"), 0);
});

test("the migration leaves an existing table in use, and a relay follows when it is moved", async (t) => {
  const topic = newTopic();
  await reset(OUTBOX_SCHEMA + OUTBOX_MIGRATION);
  assert.equal(await count("pg_namespace WHERE nspname = 'tercet_queue'"), 0);
  startWorker(t, [], { outbox: pool });
  await commit(topic, 1);
  await pool.query("CREATE SCHEMA tercet_queue; ALTER TABLE tercet_outbox SET SCHEMA tercet_queue");
  await commit(topic, 2);
  await until(async () => (await count("tercet_queue.tercet_outbox")) === 0);
  assert.deepEqual((await stored(topic)).map((m) => m.payload), [1, 2]);
});

test("a flush reports the refused rows, also those of another relay", async (t) => {
  t.mock.method(console, "error", () => {});
  const [first, second, tooLate] = [await cappedTopic(), await cappedTopic(), { delaySeconds: 30 * 86_400 }];
  assert.deepEqual(await flushOutbox(pool), { refused: [] });
  await commit(first, 1, tooLate);
  await programs.JavaScript.run(["flush"]);
  await commit(second, 2, tooLate);
  await commit(second, 3);
  const { refused } = await flushOutbox(pool);
  assert.deepEqual(refused.map(({ id, topic }) => [id, topic]), [["2", second.name], ["1", first.name]]);
  assert.match(refused[0].error, /Vqs-Delay-Seconds/);
});

test("the pause follows the interval and a slow poll's duration, unless the relay is behind", async (t) => {
  let [now, pollMs] = [0, 1];
  t.mock.method(performance, "now", () => now);
  const slowed = (tx) => ({ query: (text, values) => ((now += text.includes("RECURSIVE") ? pollMs : 0), tx.query(text, values)) });
  const relay = new Relay({ transaction: (use) => transaction((tx) => use(slowed(tx))) }, 0.2);
  const pause = async () => relay.pauseAfter(await relay.pass(await relay.poll()));
  const topic = newTopic();
  await commit(topic, 0);
  assert.deepEqual([await pause(), await pause()], [0, 200]);
  pollMs = 300;
  await transaction((tx) => Promise.all(range(501).map((n) => topic.sendInTransaction(tx, n))));
  assert.deepEqual([await pause(), await pause(), await pause()], [0, 1200, 1200]);
  assert.equal(relay.health().pollSeconds, 0.3);
});

test("a long interval does not delay a stop", async (t) => {
  const [topic, stopping] = [newTopic(), new AbortController()];
  await assert.rejects(runWorker([], { outbox: pool, outboxIntervalSeconds: 0, signal: stopping.signal }), /outboxIntervalSeconds/);
  const polled = t.mock.method(Relay.prototype, "pauseAfter");
  const running = new AbortController();
  t.after(() => running.abort());
  const worker = runWorker([], { outbox: pool, outboxIntervalSeconds: 3600, signal: running.signal });
  await until(() => polled.mock.callCount() > 0);
  await commit(topic, 1);
  running.abort();
  await worker;
  assert.deepEqual([polled.mock.calls.map(({ result }) => result), await count("tercet_outbox")], [[3_600_000], 1]);
});
