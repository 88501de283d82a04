// The drivers' own types fit the client's, which imports none of them.
import { drizzle } from "drizzle-orm/node-postgres";
import pg from "pg";
import { flushOutbox, runWorker, topic } from "../../../../clients/js/dist/esm/index.js";

const orders = topic<number>("orders");
const pool = new pg.Pool();
const db = drizzle(pool);

await orders.sendInTransaction(await pool.connect(), 1);
await db.transaction((tx) => orders.sendInTransaction(tx, 1));
await flushOutbox(db.$client);
await runWorker([], { outbox: pool });
// @ts-expect-error a database is no transaction
await orders.sendInTransaction(db, 1);
// @ts-expect-error the payload has the topic's type
await orders.sendInTransaction(new pg.Client(), "1");
