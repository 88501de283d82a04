// Makes HTTP requests from a second thread, which runs while handlers block the event loop. It starts on first use.
import { Worker } from "node:worker_threads";
import { exchange } from "./http.js";
import type { Exchange, Reply } from "./http.js";

// The source is text, so that it survives a bundler.
const SOURCE = `import("node:worker_threads").then(({ parentPort }) => {
  parentPort.on("message", async ({ id, url, timeoutSeconds, ...request }) => {
    try {
      const response = await fetch(url, { ...request, signal: AbortSignal.timeout(Math.ceil(timeoutSeconds * 1000)) });
      parentPort.postMessage({ id, status: response.status, body: await response.text() });
    } catch (error) {
      parentPort.postMessage({ id, error: String(error.cause ?? error) });
    }
  });
});`;

type Result = { status: number; body: string } | { error: string };

const waiting = new Map<number, (result: Result) => void>();
let thread: Worker | undefined;
let lastId = 0;

export async function exchangeInThread(request: Exchange): Promise<Reply> {
  try {
    thread ??= start();
  } catch {
    return exchange(request); // this runtime allows no threads
  }
  const { url, method, headers, body, timeoutSeconds } = request;
  const id = ++lastId;
  thread.postMessage({ id, url, method, headers, body: body.toString(), timeoutSeconds });
  const result = await new Promise<Result>((resolve) => waiting.set(id, resolve));
  waiting.delete(id);
  if ("error" in result) throw new Error(result.error);
  return { status: result.status, headers: {}, body: Buffer.from(result.body) };
}

function start(): Worker {
  // With `new Worker`, a bundler would take the source for the name of a file.
  const worker: Worker = Reflect.construct(Worker, [SOURCE, { eval: true, execArgv: [] }]);
  worker.on("message", (result) => waiting.get(result.id)?.(result));
  worker.on("error", (error) => {
    thread = undefined;
    waiting.forEach((resolve) => resolve({ error: error.message }));
  });
  worker.unref();
  return worker;
}
