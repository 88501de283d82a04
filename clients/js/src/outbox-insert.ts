// Writes a message to the outbox table, in the application's transaction.
import { randomUUID } from "node:crypto";
import { building } from "./build.js";
import type { Defaults } from "./build.js";
import { previewPrefix } from "./config.js";
import { shared } from "./hooks.js";
import { checkMessage } from "./outbox-check.js";
import { INSERT, TRANSACTION_ID } from "./outbox-table.js";
import { IDEMPOTENCY_KEY } from "./outgoing.js";
import type { Outgoing, SendOptions } from "./outgoing.js";

type Client = { query(text: string, values?: unknown[]): Promise<{ rows: unknown[]; rowCount: number | null }> };

/** A client of node-postgres after BEGIN, or a transaction of Drizzle on node-postgres. */
export type Transaction = Client | { readonly _: { readonly session: object }; rollback(): unknown };

export async function insert(
  transaction: Transaction,
  topic: string,
  defaults: Defaults,
  encode: () => string | Promise<string>,
  options: SendOptions,
): Promise<void> {
  const client = shared.capture ? undefined : clientOf(transaction);
  // This precedes every await. If Promise.all rejects early, the caller rolls back while this call is still running.
  const current = client?.query(TRANSACTION_ID);
  current?.catch(() => {});
  const body = await encode();
  await building(topic, defaults, async (builder) => {
    const message = builder.build(body, options);
    checkMessage(previewPrefix() + topic, message);
    if (!client || !current) return void builder.capture(body, options);
    const { id } = (await current).rows[0] as { id: string };
    const { rowCount } = await client.query(INSERT, [previewPrefix(), topic, rowHeaders(message), Buffer.from(body), id]);
    if (rowCount !== 1) throw new Error("sendInTransaction needs an open transaction, and has stored nothing");
  });
}

function clientOf(transaction: Transaction): Client {
  const client = Object(transaction)._?.session?.client ?? transaction;
  if (typeof client?.query !== "function" || "idleCount" in client) {
    throw new TypeError("sendInTransaction needs an open transaction of node-postgres, or of Drizzle on it, and not a pool");
  }
  return client;
}

function rowHeaders({ headers, generated }: Outgoing): string {
  // The prefix of generated keys is for a sender that knows which attempt is its first, and a relay never does.
  if (generated) headers[IDEMPOTENCY_KEY] = `outbox-${randomUUID()}`;
  // As in a request, half of a surrogate pair becomes U+FFFD. Postgres would refuse it.
  const wellFormed = (_: string, value: unknown): unknown => (typeof value === "string" ? Buffer.from(value).toString() : value);
  return JSON.stringify({ ...headers, "content-type": "application/json" }, wellFormed);
}
