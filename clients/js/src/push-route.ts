// Adapts the handling of a push to the request and response types of web frameworks.
import type { IncomingMessage, ServerResponse } from "node:http";
import type { QueueClient } from "@vercel/queue";
import { failure, pushHandler } from "./push-handler.js";
import type { CallbackOptions, PushedHandler } from "./push-handler.js";
import { signatureProblem } from "./push-signature.js";

type Chunks = AsyncIterable<Uint8Array>;
type WebRequest = Request | { request: Request };
type NodeArguments = Parameters<ReturnType<QueueClient["handleNodeCallback"]>>;
type NodeRequest = NodeArguments[0] | (IncomingMessage & { body?: unknown });
type NodeResponse = NodeArguments[1] | ServerResponse;

const BODY_BYTES_MAX = 1 << 20; // Tercet pushes a larger message by its ID

/** Makes a route that takes a Request, or an event with one. It verifies each push, and reports errors to Tercet. */
export function handleCallback<T = unknown>(handler: PushedHandler<T>, options?: CallbackOptions) {
  const handle = pushHandler(handler, options);
  return async (input: WebRequest): Promise<Response> => {
    const request = "request" in input ? input.request : input;
    return handle(request.headers, await readBody((request.body ?? []) as unknown as Chunks), request.signal);
  };
}

/** `handleCallback` for Express, Fastify and the Pages Router. */
export function handleNodeCallback<T = unknown>(handler: PushedHandler<T>, options?: CallbackOptions) {
  const handle = pushHandler(handler, options);
  return async (req: NodeRequest, res: NodeResponse): Promise<void> => {
    let response;
    const closed = new AbortController();
    if ("once" in res) res.once("close", () => closed.abort());
    try {
      const headers = new Headers();
      for (const [name, value] of Object.entries(req.headers)) {
        if (!name.startsWith(":")) headers.set(name, String(value));
      }
      if (Buffer.isBuffer(req.body)) response = await handle(headers, req.body, closed.signal);
      else if ("readableDidRead" in req && !req.readableDidRead) response = await handle(headers, await readBody(req), closed.signal);
      else {
        // A parsed body passes only if JSON.stringify restores the signed bytes, as it does for the messages of send.
        const body = Buffer.from(JSON.stringify(req.body) ?? "");
        const altered = body.length !== Number(headers.get("content-length"));
        response = await handle(headers, body, closed.signal);
        if (response.status === 401 && altered && signatureProblem(headers, body).includes("not signed")) {
          response = failure(500, "the signature needs the raw body: mount this route before express.json(), or set bodyParser: false");
        }
      }
    } catch {
      response = failure(400, "cannot read the request"); // in Express 4, a rejection would end the process
    }
    if (!("setHeader" in res)) return res.status(response.status).json(await response.json());
    response.headers.forEach((value, name) => res.setHeader(name, value));
    res.statusCode = response.status;
    res.end(await response.text());
  };
}

/** Returns null for a body that is too large. */
async function readBody(stream: Chunks): Promise<Buffer | null> {
  const chunks = [];
  let size = 0;
  for await (const chunk of stream) {
    size += chunk.length;
    if (size <= BODY_BYTES_MAX) chunks.push(chunk);
  }
  return size <= BODY_BYTES_MAX ? Buffer.concat(chunks) : null;
}
