// Makes HTTP requests from a second thread, which runs while handlers block the event loop. It starts on first use.
import { Worker } from "node:worker_threads";
import { withPrivateCA } from "./ca.js";
import { exchange } from "./http.js";
import type { Exchange, Reply, Transport } from "./http.js";

// The source is text, so that it survives a bundler. It avoids `fetch`, which is slow to load. A request goes on after
// its timeout has been reported, because a blocked event loop cannot retry it.
const SOURCE = `import("node:worker_threads").then(({ parentPort }) => {
  parentPort.on("message", async ({ id, url, body, timeoutSeconds, ...options }) => {
    const { request } = await import(url.startsWith("https:") ? "node:https" : "node:http");
    const fail = (error) => parentPort.postMessage({ id, error: error.message, code: error.code });
    const timer = setTimeout(fail, timeoutSeconds * 1000, new Error("no response in time"));
    request(url, { ...options, signal: AbortSignal.timeout(60000) }, (response) => {
      let body = "";
      response.setEncoding("utf8").on("error", fail).on("data", (text) => (body += text)).on("end", () => {
        clearTimeout(timer);
        parentPort.postMessage({ id, status: response.statusCode, headers: response.headers, body });
      });
    }).on("error", fail).end(body);
  });
});`;

type Result = { status: number; headers: Reply["headers"]; body: string } | { error: string; code?: string };

const waiting = new Map<number, (result: Result) => void>();
let thread: Worker | undefined;
let lastId = 0;

export const exchangeInThread: Transport = withPrivateCA(askThread, askThread);

async function askThread(request: Exchange): Promise<Reply> {
  try {
    thread ??= start();
  } catch {
    return exchange(request); // this runtime allows no threads
  }
  const { url, method, headers, body, timeoutSeconds, ca } = request;
  const id = ++lastId;
  thread.postMessage({ id, url, method, headers, body: body.toString(), timeoutSeconds, ...(ca && { ca }) });
  const result = await new Promise<Result>((resolve) => waiting.set(id, resolve));
  waiting.delete(id);
  if ("error" in result) throw Object.assign(new Error(result.error), { code: result.code });
  return { status: result.status, headers: result.headers, body: Buffer.from(result.body) };
}

function start(): Worker {
  // With `new Worker`, a bundler would take the source for the name of a file.
  const worker: Worker = Reflect.construct(Worker, [SOURCE, { eval: true, execArgv: [] }]);
  worker.on("message", (result) => waiting.get(result.id)?.(result));
  worker.on("error", (error: Error) => {
    thread = undefined;
    waiting.forEach((resolve) => resolve({ error: error.message }));
  });
  worker.unref();
  return worker;
}
