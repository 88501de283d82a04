// Moves the outbox table's rows to the cluster. A row is deleted only after it is stored, and its idempotency key
// makes a repeat harmless, so a relay may die at any point.
import { setTimeout as sleep } from "node:timers/promises";
import { RETRY_SECONDS } from "./client.js";
import { nodeURLs, previewPrefix } from "./config.js";
import { shared } from "./hooks.js";
import { sendRows } from "./outbox-send.js";
import type { Outcome } from "./outbox-send.js";
import { BACKLOGS, BEGIN, COUNT_REFUSED, DELETE, LOCK, READ, REFUSE } from "./outbox-table.js";
import type { Backlog, Row } from "./outbox-table.js";

type Emitter = { on(event: "error", listener: () => void): unknown; off(event: "error", listener: () => void): unknown };
type Connection = Emitter & { query(config: object): Promise<{ rows: unknown[] }>; release(destroy: boolean): void };
type Query = <T>(text: string, ...values: unknown[]) => Promise<T[]>;

/** A pool of node-postgres. */
export type OutboxPool = Emitter & { connect(): Promise<unknown>; readonly idleCount: number };

const POLL_MS = 50;
const PAUSE_MAX_MS = 2000;
const QUERY_TIMEOUT_MS = 60_000;
/** Behind a silent database or an exhausted pool, the health check must not go on reporting an empty table. */
const STALE_MS = 20_000;
const TOPICS_AT_ONCE = 16;

/** Sends the rows that were committed before the call. It throws after 15 s without progress, and the rest stay. */
export async function flushOutbox(pool: OutboxPool): Promise<void> {
  if (!shared.capture) await new Relay(pool).flush();
}

export class Relay {
  private readonly pool: OutboxPool;
  private readonly prefix = previewPrefix();
  /** The topics whose last attempt has failed. */
  private readonly paused = new Map<string, { ms: number; until: number; failure: unknown }>();
  /** Infinity if no row waits. */
  private oldestAt = Infinity;
  private refused = 0;
  private readAt = -Infinity;
  private countedAt = -Infinity;
  private warnedAt = -Infinity;

  constructor(pool: OutboxPool) {
    if (!("idleCount" in Object(pool))) throw new TypeError("the outbox needs a Pool of node-postgres; Drizzle's is db.$client");
    nodeURLs(); // checks them
    this.pool = pool;
  }

  health(): { oldestSeconds: number | null; refused: number | null } {
    if (performance.now() - this.readAt > STALE_MS) return { oldestSeconds: null, refused: null };
    return { oldestSeconds: Math.max(0, Math.round(performance.now() - this.oldestAt)) / 1000, refused: this.refused };
  }

  /** Relays through any outage, and never rejects. */
  async run(isStopping: () => boolean): Promise<void> {
    this.pool.on("error", ignore);
    while (!isStopping()) {
      try {
        await this.countRefused();
        if (!(await this.pass(await this.backlogs(), isStopping))) await sleep(POLL_MS);
      } catch (error) {
        this.readAt = -Infinity;
        this.warn("cannot use the outbox table", error);
        await sleep(1000);
      }
    }
    this.pool.off("error", ignore);
  }

  async flush(): Promise<void> {
    let backlogs = await this.backlogs();
    const ends = new Map(backlogs.map(({ topic, last }) => [topic, BigInt(last)]));
    const position = (): string => backlogs.map(({ first }) => first).join();
    for (let progressAt = performance.now(); backlogs[0]; ) {
      if (performance.now() - progressAt > RETRY_SECONDS * 1000) {
        const { topic } = backlogs[0];
        const reason = Object(this.paused.get(topic)?.failure).message ?? "another relay holds the lock";
        throw new Error(`the rows of topic ${topic} stay in the outbox: ${reason}`);
      }
      if (!(await this.pass(backlogs, () => false))) await sleep(POLL_MS);
      const before = position();
      backlogs = (await this.backlogs()).filter(({ topic, first }) => BigInt(first) <= (ends.get(topic) ?? -1));
      if (position() !== before) progressAt = performance.now(); // which may be another relay's
    }
  }

  private async backlogs(): Promise<Backlog[]> {
    const backlogs = await this.connected((query) => query<Backlog>(BACKLOGS, this.prefix));
    this.readAt = performance.now();
    this.oldestAt = backlogs[0] ? this.readAt - backlogs[0].age * 1000 : Infinity;
    const topics = new Set(backlogs.map(({ topic }) => topic));
    for (const topic of this.paused.keys()) if (!topics.has(topic)) this.paused.delete(topic);
    return backlogs;
  }

  private async countRefused(): Promise<void> {
    if (performance.now() - this.countedAt < 1000) return;
    const [row] = await this.connected((query) => query<{ count: number }>(COUNT_REFUSED, this.prefix));
    [this.refused, this.countedAt] = [Number(row?.count), performance.now()];
  }

  /** Gives each topic that is not paused one turn, and reports whether any row was sent or refused. */
  private async pass(backlogs: Backlog[], isStopping: () => boolean): Promise<boolean> {
    const topics = backlogs.map(({ topic }) => topic).filter((topic) => (this.paused.get(topic)?.until ?? 0) <= performance.now());
    let progress = false;
    while (topics.length > 0 && !isStopping()) {
      const outcomes = await this.connected((query) => this.transfer(query, topics.splice(0, TOPICS_AT_ONCE)));
      for (const { topic, sent, refused, failure } of outcomes) {
        progress ||= sent.length + refused.size > 0;
        for (const [id, error] of refused) console.error(`tercet: outbox row ${id} of topic ${topic} is refused: ${error}`);
        if (sent.length > 0) this.paused.delete(topic);
        if (failure) this.pause(topic, failure);
      }
    }
    return progress;
  }

  /** Sends and deletes the topics' first rows in one transaction, unless another relay holds the lock. */
  private async transfer(query: Query, topics: string[]): Promise<Outcome[]> {
    await query(BEGIN);
    const [lock] = await query<{ locked: boolean }>(LOCK, this.prefix);
    const rows = lock?.locked ? await query<Row>(READ, this.prefix, topics) : [];
    const outcomes = await Promise.all(topics.map((topic) => sendRows(topic, rows.filter((row) => row.topic === topic))));
    for (const { topic, sent, refused } of outcomes) {
      if (sent.length > 0) await query(DELETE, this.prefix, topic, sent, sent[sent.length - 1]);
      for (const [id, error] of refused) await query(REFUSE, this.prefix, topic, id, error);
    }
    await query("COMMIT");
    return outcomes;
  }

  private pause(topic: string, failure: unknown): void {
    const ms = Math.min(2 * (this.paused.get(topic)?.ms ?? POLL_MS / 2), PAUSE_MAX_MS);
    this.paused.set(topic, { ms, until: performance.now() + ms, failure });
    if (ms === PAUSE_MAX_MS) this.warn(`the outbox rows of topic ${topic} are waiting`, failure);
  }

  /** Borrows a connection. After an error it is closed, which also ends its transaction. */
  private async connected<T>(use: (query: Query) => Promise<T>): Promise<T> {
    const connection = (await this.pool.connect()) as Connection;
    connection.on("error", ignore);
    try {
      const result = await use(async <R>(text: string, ...values: unknown[]) => {
        return (await connection.query({ text, values, query_timeout: QUERY_TIMEOUT_MS })).rows as R[];
      });
      connection.off("error", ignore);
      connection.release(false);
      return result;
    } catch (error) {
      connection.release(true);
      throw error;
    }
  }

  private warn(what: string, error: unknown): void {
    if (performance.now() - this.warnedAt < 10_000) return;
    this.warnedAt = performance.now();
    console.warn(`tercet: ${what}: ${Object(error).message || Object(error).code}`);
  }
}

/** Without a listener, a connection that Postgres closes would end the process. The next query reports any outage. */
function ignore(): void {}
