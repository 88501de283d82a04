// Authenticates a push with TERCET_WEBHOOK_SECRET, or else WEBHOOK_SECRET. Without either, every push is refused.
import { createHmac, timingSafeEqual } from "node:crypto";

/** Verifies a Standard Webhooks signature, and returns "" for a valid one. */
export function signatureProblem(headers: Headers, body: Buffer): string {
  const variable = !process.env.TERCET_WEBHOOK_SECRET && process.env.WEBHOOK_SECRET ? "WEBHOOK_SECRET" : "TERCET_WEBHOOK_SECRET";
  const secret = /^whsec_([\w+/=-]{32,})$/.exec(process.env[variable]?.trim() ?? "")?.[1];
  if (!secret) return "the application has no valid TERCET_WEBHOOK_SECRET, so it refuses every push";
  const time = headers.get("webhook-timestamp");
  const hmac = createHmac("sha256", Buffer.from(secret, "base64")).update(`${headers.get("webhook-id")}.${time}.`).update(body);
  const want = Buffer.from(`v1,${hmac.digest("base64")}`);
  const signatures = (headers.get("webhook-signature") ?? "").split(" ").map((text) => Buffer.from(text));
  if (!signatures.some((got) => got.length === want.length && timingSafeEqual(got, want))) {
    return `the push is not signed with the application's ${variable}`;
  }
  return Math.abs(Date.now() / 1000 - Number(time)) < 300 ? "" : "the push's timestamp is over 5 minutes from the application's clock";
}
