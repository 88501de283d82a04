// Trusts the private CA in TERCET_CA. Unlike NODE_EXTRA_CA_CERTS, that variable can come from a .env file.
//
// It applies only to a node whose certificate the usual route has refused. Giving a request a CA would drop the
// process's own, and `fetch` takes none, so using it at once could break a setup that works without it.
import { readFileSync } from "node:fs";
import type { Exchange, Reply, Transport } from "./http.js";

/** TERCET_CA names no certificate, so no retry can help. */
export class CAError extends Error {}

/** The CA of each origin that needs it. */
const privateCAs = new Map<string, string>();

/** Reports whether the network's error is about the node's certificate. */
export function isUntrusted(cause: unknown): boolean {
  return /CERT|UNABLE_TO_VERIFY/.test(Object(cause).code);
}

/** `direct` is a transport that takes a CA. */
export function withPrivateCA(usual: Transport, direct: Transport): Transport {
  async function secure(request: Exchange): Promise<Reply> {
    const origin = request.url.split("/", 3)[2] as string;
    let ca = privateCAs.get(origin);
    try {
      return await (ca ? direct({ ...request, ca }) : usual(request));
    } catch (error) {
      if (!isUntrusted(error)) throw error;
      privateCAs.delete(origin); // the certificates may have been replaced
      if (ca || !process.env.TERCET_CA) throw error;
      ca = readCA(process.env.TERCET_CA);
      privateCAs.set(origin, ca);
      return direct({ ...request, ca });
    }
  }
  return (request) => (request.url.startsWith("https:") ? secure(request) : usual(request));
}

function readCA(path: string): string {
  let text;
  try {
    text = readFileSync(/* turbopackIgnore: true */ path, "utf8");
  } catch (error) {
    throw new CAError(`cannot read TERCET_CA: ${Object(error).message}`);
  }
  if (!text.includes("-----BEGIN CERTIFICATE-----")) throw new CAError(`TERCET_CA: ${path} has no certificate in PEM`);
  return text;
}
