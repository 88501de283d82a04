import assert from "node:assert/strict";
import { test } from "node:test";
import { drizzle } from "drizzle-orm/node-postgres";
import { z } from "zod";
import { captureSends, flushOutbox, newTopic, pool, setHooks, stored, transaction } from "./support.js";

const db = drizzle(pool);
const flushed = (topic) => flushOutbox(db.$client).then(() => stored(topic));
const assertNoRow = async ({ name }) => assert.equal((await pool.query("SELECT FROM tercet_outbox WHERE topic = $1", [name])).rowCount, 0);

for (const [driver, inTransaction] of Object.entries({ "node-postgres": transaction, Drizzle: (action) => db.transaction(action) })) {
  test(`${driver} sends only what commits`, async () => {
    const [topic, text] = [newTopic(), "'); \\x00 \0 $1 é🙂"];
    await assert.rejects(inTransaction((tx) => topic.sendInTransaction(tx, 1).then(() => assert.fail("undo"))), /undo/);
    await inTransaction((tx) => topic.sendInTransaction(tx, text));
    assert.deepEqual((await flushed(topic)).map((m) => m.payload), [text]);
    await assertNoRow(topic);
  });
}

test("a savepoint's rollback takes its message back", async () => {
  const topic = newTopic();
  await db.transaction(async (tx) => {
    await assert.rejects(tx.transaction((inner) => topic.sendInTransaction(inner, 1).then(() => inner.rollback())), /Rollback/);
    await tx.transaction((inner) => topic.sendInTransaction(inner, 2));
  });
  assert.deepEqual((await flushed(topic)).map((m) => m.payload), [2]);
});

test("nothing is stored outside the caller's transaction", async (t) => {
  const [topic, client] = [newTopic(), await pool.connect()];
  t.after(() => client.release());
  for (const wrong of [pool, db, client, undefined]) await assert.rejects(topic.sendInTransaction(wrong, 1), /needs an open transaction/);
  await client.query("BEGIN");
  const overtaken = assert.rejects(topic.sendInTransaction(client, 1), /stored nothing/);
  await client.query("ROLLBACK; BEGIN");
  await overtaken;
  await client.query("COMMIT");
  await assertNoRow(topic);
});

test("an invalid message fails the call, and leaves the transaction usable", async () => {
  const topic = newTopic(z.number());
  await transaction(async (tx) => {
    await assert.rejects(topic.sendInTransaction(tx, "1"), /schema/);
    await assert.rejects(topic.sendInTransaction(tx, 1, { delay: 1 }), /no option delay/);
    await assert.rejects(topic.sendInTransaction(tx, 1, { delaySeconds: NaN }), /whole number/);
    for (const name of ["Vqs-Hold-Consumer-Group", "Tercet-First-Attempt"]) {
      await assert.rejects(topic.sendInTransaction(tx, 1, { headers: { [name]: "true" } }), /does not support/);
    }
    await topic.sendInTransaction(tx, 2);
  });
  assert.deepEqual((await flushed(topic)).map((m) => m.payload), [2]);
});

test("the send hook runs at the call, and not in the relay", async (t) => {
  const topic = newTopic();
  let calls = 0;
  setHooks({ send: ({ headers }, next) => ((headers.baggage = `call=${++calls}`), next()) });
  t.after(() => setHooks({}));
  await transaction((tx) => topic.sendInTransaction(tx, 1));
  assert.match(JSON.stringify(await flushed(topic)), /call=1/);
  assert.equal(calls, 1);
});

test("captureSends needs no database", async (t) => {
  const { messages, restore } = captureSends();
  t.after(restore);
  await newTopic().sendInTransaction({}, 1, { key: "k" });
  await flushOutbox({});
  assert.deepEqual(messages.map(({ payload, key }) => [payload, key]), [[1, "k"]]);
});
