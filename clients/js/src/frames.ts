// Reads and writes batches. A frame is its length, the length of its head, the head's "Name: value" lines, and the
// body. The lengths are LEB128.
import { isUtf8 } from "node:buffer";

export const BATCH_TYPE = "application/vnd.tercet.batch";
export const BATCH_MAX = 100;
/** The most that the two lengths of a frame take. */
export const FRAME_OVERHEAD = 10;

export type Frame = { head: string; headBytes: number; body: string | Uint8Array; bodyBytes: number };

export function writeFrames(frames: Frame[]): Buffer {
  const data = Buffer.allocUnsafe(frames.reduce((sum, frame) => sum + FRAME_OVERHEAD + frame.headBytes + frame.bodyBytes, 0));
  let at = 0;
  function writeLength(length: number): void {
    for (; length >= 128; length >>>= 7) data[at++] = (length & 127) | 128;
    data[at++] = length;
  }
  for (const { head, headBytes, body, bodyBytes } of frames) {
    writeLength(Math.ceil((32 - Math.clz32(headBytes | 1)) / 7) + headBytes + bodyBytes);
    writeLength(headBytes);
    // For ASCII, Latin-1 gives the same bytes and is faster.
    at += data.write(head, at, headBytes === head.length ? "latin1" : "utf8");
    if (typeof body !== "string") data.set(body, at);
    else data.write(body, at, bodyBytes === body.length ? "latin1" : "utf8");
    at += bodyBytes;
  }
  return data.subarray(0, at);
}

/** Converts each frame. Its head has one character for each byte. */
export function readFrames<T>(data: Buffer, convert: (head: string, body: Buffer) => T): T[] {
  const results: T[] = [];
  let at = 0;
  function readEnd(limit: number): number {
    for (let length = 0, unit = 1; at < limit; unit *= 128) {
      const byte = data[at++] as number;
      length += (byte & 127) * unit;
      if (!(at + length <= limit)) break;
      if (byte < 128) return at + length;
    }
    throw new Error("the response is not a batch of messages");
  }
  while (at < data.length) {
    const end = readEnd(data.length);
    const headEnd = readEnd(end);
    results.push(convert(data.toString("latin1", at, headEnd), data.subarray(headEnd, end)));
    at = end;
  }
  return results;
}

/** Returns the value of a head's line. */
export function field(head: string, label: string): string | undefined {
  let at = head.indexOf(label);
  while (at > 0 && head[at - 1] !== "\n") at = head.indexOf(label, at + 1);
  return at < 0 ? undefined : head.slice(at + label.length, head.indexOf("\n", at));
}

/** Returns the headers that a message was sent with. Unlike the protocol's, their names are in lower case. */
export function storedHeaders(head: string): Record<string, string> {
  if (!/\n[^A-Z]/.test(head)) return {}; // the first line is always the protocol's
  const headers = new Map<string, string>();
  for (const line of head.match(/^[^A-Z\n:]+: .*/gm) ?? []) {
    const name = line.slice(0, line.indexOf(":"));
    const value = decodeHeader(line.slice(name.length + 2));
    headers.set(name, headers.has(name) ? `${headers.get(name)}, ${value}` : value);
  }
  return Object.fromEntries(headers);
}

/** Reads a header's bytes as UTF-8, or else as Latin-1, which `fetch` sends. */
export function decodeHeader(value: string): string {
  const bytes = Buffer.from(value, "latin1");
  return isUtf8(bytes) ? bytes.toString() : value;
}
