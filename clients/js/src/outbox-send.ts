// Sends one topic's rows in order. Unlike `publish` it waits for no retry, because other topics wait for its end.
import { origins, post, TercetError, topicPath } from "./client.js";
import { MESSAGE_REFUSALS } from "./codes.js";
import { BATCH_MAX, BATCH_TYPE, FRAME_OVERHEAD, writeFrames } from "./frames.js";
import type { Frame } from "./frames.js";
import type { Row } from "./outbox-table.js";
import { DELAY, REQUEST_HEADERS } from "./outgoing.js";
import { BATCH_BYTES_MAX, mayPassInPart, parseResults } from "./publish.js";

/** `failure` is why the remaining rows have to wait. */
export type Outcome = { topic: string; sent: string[]; refused: Map<string, string>; failure?: unknown };

type RowMessage = Frame & { id: string; requestHeaders: Record<string, unknown>; kind: string };

/** After this, what was sent is deleted first, which keeps the transaction short. */
const SEND_MAX_MS = 2000;

export async function sendRows(topic: string, rows: Row[]): Promise<Outcome> {
  const outcome: Outcome = { topic, sent: [], refused: new Map() };
  const waiting = rows.map(messageOf);
  const deadline = performance.now() + SEND_MAX_MS;
  let most = BATCH_MAX;
  while (waiting.length > 0) {
    const batch = firstBatch(waiting, most);
    let results: unknown[];
    try {
      results = await postRows(topic, batch);
      most = Math.min(2 * most, BATCH_MAX);
    } catch (error) {
      if (batch.length > 1 && error instanceof TercetError && mayPassInPart(error)) {
        most = batch.length >> 1;
        continue;
      }
      results = batch.map(() => error);
    }
    waiting.splice(0, batch.length).forEach(({ id }, i) => {
      const result = results[i];
      if ("messageId" in Object(result)) outcome.sent.push(id);
      else if (result instanceof TercetError && isRefusal(result)) outcome.refused.set(id, result.message);
      else outcome.failure ??= result;
    });
    if (outcome.failure || performance.now() > deadline) break;
  }
  return outcome;
}

function isRefusal(error: TercetError): boolean {
  return error.code ? MESSAGE_REFUSALS.includes(error.code) : origins.get(error)?.reply?.status === 413; // from a proxy
}

function messageOf({ id, headers: json, body, age }: Row): RowMessage {
  const headers: Record<string, unknown> = JSON.parse(json);
  const delay = Number(headers[DELAY]);
  const least = "tercet-debounce-key" in headers ? 1 : 0; // only a delayed message is debounced
  if (delay > 0) headers[DELAY] = Math.max(Math.ceil(delay - Math.max(age, 0)), least);
  const requestHeaders: Record<string, unknown> = {};
  let head = "";
  for (const name in headers) {
    if (REQUEST_HEADERS.includes(name)) requestHeaders[name] = headers[name];
    else head += `${name}: ${headers[name]}\n`;
  }
  const kind = JSON.stringify(requestHeaders);
  return { id, head, headBytes: Buffer.byteLength(head), body, bodyBytes: body.length, requestHeaders, kind };
}

function firstBatch(waiting: RowMessage[], most: number): RowMessage[] {
  let bytes = 0;
  const end = waiting.findIndex(({ kind, headBytes, bodyBytes }, i) => {
    bytes += FRAME_OVERHEAD + headBytes + bodyBytes;
    return i > 0 && (i === most || kind !== waiting[0]?.kind || bytes > BATCH_BYTES_MAX);
  });
  return waiting.slice(0, end < 0 ? undefined : end);
}

function postRows(topic: string, batch: RowMessage[]): Promise<unknown[]> {
  const path = `${topicPath(topic)}/batch`;
  const headers = (batch[0] as RowMessage).requestHeaders;
  const rawHeaders = { "content-type": BATCH_TYPE };
  const request = { path, headers, rawHeaders, body: writeFrames(batch), repeatable: true };
  return post(request, (data, _, copied) => parseResults(data, batch.length, copied));
}
