// Writes a message to the outbox table, in the application's transaction.
import { randomUUID } from "node:crypto";
import { building } from "./build.js";
import type { Defaults } from "./build.js";
import { previewPrefix } from "./config.js";
import { shared } from "./hooks.js";
import { checkMessage } from "./outbox-check.js";
import { queryOf } from "./outbox-drivers.js";
import type { Transaction } from "./outbox-drivers.js";
import { insertInto, TRANSACTION_ID } from "./outbox-table.js";
import { IDEMPOTENCY_KEY } from "./outgoing.js";
import type { Outgoing, SendOptions } from "./outgoing.js";

export async function insert(
  transaction: Transaction,
  topic: string,
  defaults: Defaults,
  encode: () => string | Promise<string>,
  options: SendOptions,
): Promise<void> {
  const query = shared.capture ? undefined : queryOf(transaction);
  // This precedes every await. If Promise.all rejects early, the caller rolls back while this call is still running.
  const current = query?.<{ id: string; own: boolean }>(TRANSACTION_ID);
  current?.catch(() => {});
  const body = await encode();
  await building(topic, defaults, async (builder) => {
    // An empty idempotency key counts as none.
    const message = builder.build(body, { ...options, idempotencyKey: options.idempotencyKey || undefined });
    checkMessage(previewPrefix() + topic, message);
    if (!query || !current) return void builder.capture(body, options);
    const { id, own } = (await current)[0] as { id: string; own: boolean };
    const stored = await query(insertInto(own), previewPrefix(), topic, rowHeaders(message), Buffer.from(body), id);
    if (stored.length !== 1) throw new Error("sendInTransaction needs an open transaction, and has stored nothing");
  });
}

function rowHeaders({ headers, generated }: Outgoing): string {
  // The prefix of generated keys is for a sender that knows which attempt is its first, and a relay never does.
  if (generated) headers[IDEMPOTENCY_KEY] = `outbox-${randomUUID()}`;
  // As in a request, half of a surrogate pair becomes U+FFFD. Postgres would refuse it.
  const wellFormed = (_: string, value: unknown): unknown => (typeof value === "string" ? value.toWellFormed() : value);
  return JSON.stringify({ ...headers, "content-type": "application/json" }, wellFormed);
}
