// Cuts one topic's messages into the batches of its requests.
import { origins, TercetError } from "./client.js";
import { isSplit } from "./codes.js";
import { BATCH_MAX, FRAME_OVERHEAD } from "./frames.js";

const BATCH_BYTES_MAX = 3 << 20;

/** Messages of the same kind can share a batch. One without a kind goes alone. */
type Sized = { kind: string | undefined; headBytes: number; bodyBytes: number };
/** A batch has a result for each message, or one error. */
export type Tried<Item, Result> = { batch: Item[]; results?: Result[]; error?: unknown };

export class Batches<Item extends { message: Sized }> {
  /** The next one is last. */
  private readonly stack: Item[];
  private readonly limit: () => number;
  private most = Infinity;

  /** `limit` returns the number of messages that a request may have. */
  constructor(items: Item[], limit: () => number = () => BATCH_MAX) {
    this.stack = items.toReversed();
    this.limit = limit;
  }

  get done(): boolean {
    return this.stack.length === 0;
  }

  /** Removes and sends the next batch. It halves a batch that is refused, for as long as a part of it may pass. */
  async sendNext<Result>(send: (batch: Item[]) => Promise<Result[]>): Promise<Tried<Item, Result>> {
    for (;;) {
      const batch = this.take();
      try {
        const results = await send(batch);
        this.most *= 2;
        return { batch, results };
      } catch (error) {
        if (batch.length === 1 || !(error instanceof TercetError) || !mayPassInPart(error)) return { batch, error };
        this.most = Math.min(batch.length >> 1, BATCH_MAX);
        this.putFirst(batch);
      }
    }
  }

  putFirst(items: Item[]): void {
    this.stack.push(...items.toReversed());
  }

  putLast(items: Item[]): void {
    this.stack.unshift(...items.toReversed());
  }

  takeAll(): Item[] {
    return this.stack.splice(0).reverse();
  }

  private take(): Item[] {
    const batch: Item[] = [];
    const most = Math.min(this.most, this.limit());
    let bytes = 0;
    while (!this.done && batch.length < most) {
      const { kind, headBytes, bodyBytes } = (this.stack[this.stack.length - 1] as Item).message;
      bytes += FRAME_OVERHEAD + headBytes + bodyBytes;
      if (batch[0] && (kind === undefined || kind !== batch[0].message.kind || bytes > BATCH_BYTES_MAX)) break;
      batch.push(this.stack.pop() as Item);
    }
    return batch;
  }
}

// A proxy may limit the size of a request, or look for a header that a batch has only in its frames.
export function mayPassInPart(error: TercetError): boolean {
  if (error.code) return isSplit(error);
  const { reply, cause } = origins.get(error) ?? {};
  return reply ? reply.status < 500 && reply.status !== 429 : Object(cause).syscall === "write";
}
