import { AsyncLocalStorage } from "node:async_hooks";
import { createHmac, timingSafeEqual } from "node:crypto";

type Handler = (request: Request) => Promise<Response>;

const pushes = new AsyncLocalStorage<{ error?: string }>();

// signed lets nobody in but the queue: it checks the signature (Standard Webhooks) and hands the request on as it was.
export function signed(handler: Handler, secret = process.env.WEBHOOK_SECRET): Handler {
  return async (request) => {
    const body = Buffer.from(await request.arrayBuffer());
    const [id, time, signatures] = ["id", "timestamp", "signature"].map((n) => request.headers.get(`webhook-${n}`) ?? "");
    const fresh = Math.abs(Date.now() / 1000 - Number(time)) < 300;
    const key = Buffer.from((secret ?? "").replace(/^whsec_/, ""), "base64");
    const want = createHmac("sha256", key).update(`${id}.${time}.`).update(body).digest();
    const good = signatures.split(" ").some((s) => {
      const got = Buffer.from(s.replace(/^v1,/, ""), "base64");
      return got.length === want.length && timingSafeEqual(got, want);
    });
    if (!key.length || !fresh || !good) return Response.json({ error: "not signed by the queue" }, { status: 401 });
    const push: { error?: string } = {};
    const response = await pushes.run(push, handler, new Request(request.url, { method: "POST", headers: request.headers, body: body.length ? body : undefined }));
    if (push.error) response.headers.set("Tercet-Error", encodeURIComponent(push.error));
    return response;
  };
}

// reported wraps a message handler inside signed, so that its error appears with the dead letter. The SDK alone responds
// "Failed to process queue message" to every error.
export function reported<Message, Metadata>(handler: (message: Message, metadata: Metadata) => unknown): (message: Message, metadata: Metadata) => Promise<void> {
  return async (message, metadata) => {
    try {
      await handler(message, metadata);
    } catch (error) {
      const push = pushes.getStore();
      if (push) push.error = Buffer.from(String(error)).toString("utf8", 0, 300);
      throw error;
    }
  };
}
