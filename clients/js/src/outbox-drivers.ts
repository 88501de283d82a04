// Runs statements through the application's database library, and imports none. A library is known by its methods.
import { isPrisma8, runOnPrisma8 } from "./outbox-prisma.js";
import type { Prisma8 } from "./outbox-prisma.js";
import { BEGIN, END_CONNECTION, ISOLATION, SETTINGS_AND_MODE } from "./outbox-table.js";

/** Runs one statement. Its values are strings and Buffers, because the libraries disagree about all other types. */
export type Query = <Row>(text: string, ...values: (string | Buffer)[]) => Promise<Row[]>;

/** A client of node-postgres after BEGIN, and the interface for other libraries. `text` has the placeholders $1, $2, … */
type Client = { query(text: string, values?: unknown[]): Promise<{ rows: unknown[] }> };
type Prisma = { $queryRawUnsafe(text: string, ...values: unknown[]): PromiseLike<unknown> };
type Kysely = { readonly isTransaction: boolean; executeQuery(query: never): Promise<{ rows: unknown[] }> };
type Knex = { raw(text: string, values: never): PromiseLike<unknown> };
type PostgresJS = { unsafe(text: string, values: never): PromiseLike<unknown> };
type Drizzle = { readonly _: { readonly session: object } };

/** An open transaction of node-postgres, postgres.js, Drizzle on either, Prisma, Kysely or Knex, or a `query` method. */
export type Transaction =
  | Client
  | (Prisma & { $connect?: never })
  | (Prisma8 & { runtime?: never })
  | (Kysely & { readonly isTransaction: true })
  | (Knex & { isCompleted(): boolean })
  | (PostgresJS & { savepoint: unknown })
  | (Drizzle & { rollback(): unknown });

type Emitter = { on(event: "error", listener: () => void): unknown; off(event: "error", listener: () => void): unknown };
type Connection = Emitter & { query(config: object): Promise<{ rows: unknown[] }>; release(destroy: boolean): void };

/** A pool of node-postgres. */
export type OutboxPool = Emitter & { connect(): Promise<unknown>; readonly idleCount: number };

/** What opens the transactions of one of those libraries, or a `transaction` method that commits if `use` succeeds. */
export type OutboxDatabase =
  | OutboxPool
  | (Prisma & { $connect: unknown })
  | (Prisma8 & { runtime: unknown })
  | Kysely
  | Knex
  | (PostgresJS & { begin: unknown })
  | (Drizzle & { $client: unknown })
  | { transaction<T>(use: (transaction: Transaction) => Promise<T>): Promise<T> };

export type Database = {
  /** Runs one of the relay's transactions, with the relay's isolation level and settings. */
  transaction<T>(use: (query: Query) => Promise<T>): Promise<T>;
  /** Set if it needs a listener for errors. */
  pool?: OutboxPool;
};

const QUERY_TIMEOUT_MS = 60_000;
/** Prisma would end a transaction after 5 s. Here each statement and each send has a timeout of its own. */
const PRISMA_LIMITS = { maxWait: QUERY_TIMEOUT_MS, timeout: 3_600_000 };

const TRANSACTIONS = "sendInTransaction needs an open transaction of node-postgres, postgres.js, Drizzle, Prisma, "
  + "Kysely or Knex, or an object with a query(text, values) method that returns { rows }, and not a pool";
const DATABASES = "the outbox needs a Pool of node-postgres, the sql of postgres.js, Drizzle on either, Prisma, Kysely or "
  + "Knex, or an object with a transaction method that passes one with a query(text, values) method, "
  + "and not an open transaction";

const has = (value: unknown, method: string): boolean => typeof Object(value)[method] === "function";

/** A custom driver may return a boolean as Postgres' text. */
const isTrue = (value: unknown): boolean => ["true", "t", "1"].includes(String(value));

/** `accepted` is the error's text for an object that it does not recognise. */
export function queryOf(transaction: Transaction, accepted: string = TRANSACTIONS): Query {
  const run = driverOf(Object(transaction)._?.session?.client ?? transaction, accepted);
  if (!run) throw new TypeError(accepted);
  // A library may be set to capitalize the names of columns.
  const lowerCase = (row: object): unknown => Object.fromEntries(Object.entries(row).map(([k, v]) => [k.toLowerCase(), v]));
  return async <Row>(text: string, ...values: unknown[]) => Array.from(await run(text, values), lowerCase) as Row[];
}

type Driver = (text: string, values: unknown[]) => Promise<object[]>;

function driverOf(given: unknown, accepted: string): Driver | undefined {
  const library = Object(given);
  if (isPrisma8(library)) return has(library, "runtime") ? undefined : (text, values) => runOnPrisma8(library, text, values);
  if (has(library, "$queryRawUnsafe")) return (text, values) => library.$queryRawUnsafe(text, ...values);
  if (has(library, "executeQuery") && "isTransaction" in library) {
    return async (sql, parameters) => {
      const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
      return (await library.executeQuery({ sql, parameters, query, queryId: { queryId: "tercet" } })).rows;
    };
  }
  if (has(library, "raw") && has(library, "queryBuilder")) {
    return async (text, values) => {
      const inOrder = Array.from(text.matchAll(/\$(\d)/g), ([, n]) => values[Number(n) - 1]);
      return (await library.raw(text.replace(/\$\d/g, "?"), inOrder)).rows;
    };
  }
  if (has(library, "unsafe")) return (text, values) => library.unsafe(text, values);
  if (!has(library, "query") || "idleCount" in library) return undefined;
  return async (text, values) => {
    let rows: unknown;
    try {
      rows = Object(await library.query(text, values)).rows;
    } catch (cause) {
      // Many libraries have a query method that takes other arguments. A failed fetch is a TypeError too, with a cause.
      throw cause instanceof TypeError && !cause.cause ? new TypeError(accepted, { cause }) : cause;
    }
    if (!Array.isArray(rows)) throw new TypeError(accepted);
    return rows;
  };
}

export function databaseOf(given: OutboxDatabase): Database {
  const library = Object(Object(given).$client ?? given);
  if ("idleCount" in library) return { pool: library, transaction: (use) => inPool(library, use) };
  const open = openerOf(library);
  if (!open) throw new TypeError(DATABASES);
  return { transaction: (use) => inLibrary(open, use) };
}

type Opener = (use: (transaction: Transaction) => Promise<void>) => Promise<unknown>;

function openerOf(given: unknown): Opener | undefined {
  const library = Object(given);
  // In the application's transaction, the relay would send rows that have not been committed.
  if (library.isTransaction === true || has(library, "rollback")) return undefined;
  if (isPrisma8(library)) return has(library, "runtime") ? (use) => library.transaction(use, { timeout: null }) : undefined;
  if (has(library, "$transaction") && has(library, "$connect")) return (use) => library.$transaction(use, PRISMA_LIMITS);
  if (has(library, "begin") && has(library, "unsafe")) return (use) => library.begin(use);
  if (!has(library, "transaction")) return undefined;
  return has(library, "executeQuery") ? (use) => library.transaction().execute(use) : (use) => library.transaction(use);
}

/** After a timeout it does not wait for the library's rollback, which would hang as the statement has. */
function inLibrary<T>(open: Opener, use: (query: Query) => Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    let failure: unknown; // a library may report its lost connection or failed rollback in place of this
    let committing: { result: T } | undefined;
    let timer: ReturnType<typeof setTimeout> | undefined;
    let ended = false; // postgres.js ends a transaction that has lost its connection before `run` returns
    const expectResponse = (): void => {
      clearTimeout(timer);
      if (!ended) timer = setTimeout(reject, QUERY_TIMEOUT_MS, new Error("the database has not responded in time"));
    };
    async function run(transaction: Transaction): Promise<void> {
      clearTimeout(timer);
      const untimed = queryOf(transaction, DATABASES);
      const query: Query = <Row>(text: string, ...values: (string | Buffer)[]) => {
        expectResponse();
        return untimed<Row>(text, ...values).finally(() => clearTimeout(timer));
      };
      try {
        await query(ISOLATION);
        const [mode] = await query<{ readonly: unknown }>(SETTINGS_AND_MODE);
        if (isTrue(mode?.readonly)) {
          // A library keeps its connection to a former primary, and has no method that closes it. So Postgres does that.
          failure = new Error("the connection was read-only, as after a failover, and has been closed");
          await query(END_CONNECTION);
          throw failure;
        }
        committing = { result: await use(query) };
      } catch (error) {
        failure ??= error;
        throw error;
      } finally {
        expectResponse(); // to the commit or the rollback
      }
    }
    expectResponse();
    const succeed = (): void => (committing ? resolve(committing.result) : reject(new TypeError(DATABASES)));
    Promise.resolve(run).then(open).then(succeed, (error) => reject(failure ?? error)).finally(() => {
      ended = true;
      clearTimeout(timer);
    });
  });
}

/** Borrows a connection. After an error it is closed, which also ends its transaction. */
async function inPool<T>(pool: OutboxPool, use: (query: Query) => Promise<T>): Promise<T> {
  const connection = (await pool.connect()) as Connection;
  const query: Query = async <Row>(text: string, ...values: unknown[]) => {
    return (await connection.query({ text, values, query_timeout: QUERY_TIMEOUT_MS })).rows as Row[];
  };
  connection.on("error", ignore);
  try {
    await query(BEGIN);
    const result = await use(query);
    await query("COMMIT");
    connection.off("error", ignore);
    connection.release(false);
    return result;
  } catch (error) {
    connection.release(true);
    throw error;
  }
}

/** Without a listener, a connection that Postgres closes would end the process. The next query reports any outage. */
export function ignore(): void {}
