// What @vercel/queue does not tell a handler about its message. It is read from the push, or from a receive's response.
import { decodeHeader, field, storedHeaders } from "./frames.js";
import type { Reply } from "./http.js";

export type Details = { receipt: string; contentType: string; headers: Record<string, string> };

export function pushedDetails(push: Headers): Details {
  const headers: Record<string, string> = {};
  push.forEach((value, name) => {
    const match = /^(?:tercet-header-(.+)|x-vercel-queue-(traceparent|tracestate|baggage)|(tercet-key|tercet-schedule.*))$/.exec(name);
    if (match) headers[match.slice(1).join("")] = decodeHeader(value);
  });
  return { receipt: push.get("ce-vqsreceipthandle") ?? "", contentType: push.get("content-type") ?? "", headers };
}

/** Calls `found` for each message of a multipart response, and ignores other responses. */
export function receivedDetails({ headers, body }: Reply, found: (details: Details, messageId: string) => void): void {
  const boundary = /^multipart\/mixed; boundary=(.+)/.exec(headers["content-type"] ?? "")?.[1];
  if (!boundary) return;
  const delimiter = `--${boundary}\r\n`;
  for (let at = body.indexOf(delimiter); at >= 0; at = body.indexOf(delimiter, at)) {
    at += delimiter.length;
    const head = body.toString("latin1", at, body.indexOf("\r\n\r\n", at) + 2).replace(/\r/g, "");
    const value = (name: string): string => field(head, `${name}: `) ?? "";
    const details = { receipt: value("Vqs-Receipt-Handle"), contentType: value("Content-Type"), headers: storedHeaders(head) };
    found(details, value("Vqs-Message-Id"));
  }
}
