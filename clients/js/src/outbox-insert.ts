// Writes a message to the outbox table, in the application's transaction.
import { randomUUID } from "node:crypto";
import { previewPrefix } from "./config.js";
import { aroundSend, shared } from "./hooks.js";
import { INSERT, TRANSACTION_ID } from "./outbox-table.js";
import { IDEMPOTENCY_KEY, prepare } from "./outgoing.js";
import type { SendOptions } from "./outgoing.js";

type Client = { query(text: string, values?: unknown[]): Promise<{ rows: unknown[]; rowCount: number | null }> };

/** A client of node-postgres after BEGIN, or a transaction of Drizzle on node-postgres. */
export type Transaction = Client | { readonly _: { readonly session: object }; rollback(): unknown };

const BYTES_MAX = 100 << 20;

export async function insert(
  transaction: Transaction,
  topic: string,
  encode: () => string | Promise<string>,
  given: SendOptions,
): Promise<void> {
  const { capture } = shared;
  const client = capture ? undefined : clientOf(transaction);
  // This precedes every await. If Promise.all rejects early, the caller rolls back while this call is still running.
  const current = client?.query(TRANSACTION_ID);
  current?.catch(() => {});
  const body = await encode();
  await aroundSend(topic, async (withHeaders) => {
    const options = withHeaders(given);
    const headers = rowHeaders(body, options);
    if (!client || !current) return void capture?.send(topic, body, options);
    const { id } = (await current).rows[0] as { id: string };
    const { rowCount } = await client.query(INSERT, [previewPrefix(), topic, headers, Buffer.from(body), id]);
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

function rowHeaders(body: string, options: SendOptions): string {
  const { headers, generated, headBytes, bodyBytes } = prepare(body, options);
  if (headBytes + bodyBytes > BYTES_MAX) throw new RangeError("the message is larger than 100 MiB");
  for (const [name, value] of Object.entries(headers)) {
    if (/^(vqs-hold-|tercet-first-attempt$)/.test(name)) throw new TypeError(`sendInTransaction does not support the header ${name}`);
    if (/^(vqs|tercet)-.*-seconds$/.test(name) && !/^\d+$/.test(value)) {
      throw new RangeError(`${name} must be a whole number of at least 0, unlike ${value}`);
    }
  }
  // The prefix of generated keys is for a sender that knows which attempt is its first, and a relay never does.
  if (generated || !headers[IDEMPOTENCY_KEY]) headers[IDEMPOTENCY_KEY] = `outbox-${randomUUID()}`;
  return JSON.stringify({ ...headers, "content-type": "application/json" });
}
