// A relay or a writer for the tests. test/python/outbox_program.py is its counterpart.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { flushOutbox, OUTBOX_MIGRATION, OUTBOX_SCHEMA, pool, range, runWorker, stored, topic, transaction } from "./support.js";

/** Each transaction adds to the ledger and sends its ID. They overlap, and a quarter roll back. */
async function write() {
  for (;;) {
    await transaction(async (client) => {
      const id = `js-${randomUUID()}`;
      await topic("ledger").sendInTransaction(client, id);
      await client.query("INSERT INTO ledger VALUES ($1)", [id]);
      await sleep(Math.random() * 100);
    }, Math.random() < 0.25 ? "ROLLBACK" : "COMMIT").catch(() => sleep(100));
  }
}

const [command, argument] = process.argv.slice(2);
await {
  schema: () => process.stdout.write(OUTBOX_SCHEMA),
  migration: () => process.stdout.write(OUTBOX_MIGRATION),
  flush: () => flushOutbox(pool),
  relay: () => runWorker([], { outbox: pool, healthPort: argument && Number(argument) }),
  read: async () => console.log((await stored(topic("ledger"))).map((m) => m.payload).join("\n")),
  write() {
    pool.on("error", () => {}).on("connect", (client) => client.on("error", () => {}));
    range(4).forEach(write);
  },
}[command]();
