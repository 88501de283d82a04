import { createServer } from "node:http";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";
import { createWorld } from "@workflow-worlds/redis";
import { getRun, resumeHook, start } from "workflow/api";
import { setWorld } from "workflow/runtime";

const port = Number(process.env.PORT ?? 3000);
const baseUrl = `http://127.0.0.1:${port}`;

const world = createWorld({ redisUrl: process.env.VALKEY_URL ?? "redis://127.0.0.1:6379", baseUrl });
// @ts-expect-error: this World lacks getStreamChunks and getStreamInfo, which the example does not use.
setWorld(world);

// `npm run build` writes these. They pick up the World as they load, so they come after setWorld.
const require = createRequire(import.meta.url);
const built = "./.well-known/workflow/v1";
/** @type {Record<string, { POST(request: Request): Promise<Response> }>} */
const bundles = { flow: require(`${built}/flow.js`), step: require(`${built}/step.js`) };
/** @type {{ workflowId: string }} */
const order = require(`${built}/manifest.json`).workflows["order.mjs"].order;

/**
 * @param {Request} request
 * @returns {Promise<Response>}
 */
async function route(request) {
  const line = `${request.method} ${new URL(request.url).pathname}`;
  let match;
  // The World's workers call back here to run a workflow or a step.
  if ((match = line.match(/^POST \/\.well-known\/workflow\/v1\/(flow|step)$/))) {
    return bundles[match[1]].POST(request);
  }
  if (line === "POST /orders") {
    const run = await start(order, [await request.text()]);
    return new Response(`${run.runId}\n`, { status: 202 });
  }
  if ((match = line.match(/^POST \/orders\/(\w+)\/approve$/))) {
    await resumeHook(`approve:${match[1]}`, {});
    return new Response(null, { status: 204 });
  }
  if ((match = line.match(/^GET \/orders\/(\w+)$/))) {
    const run = getRun(match[1]);
    const status = await run.status;
    return Response.json({ status, steps: status === "completed" ? await run.returnValue : undefined });
  }
  return new Response("not found\n", { status: 404 });
}

const server = createServer(async (incoming, outgoing) => {
  try {
    const body = await buffer(incoming);
    const response = await route(
      new Request(baseUrl + incoming.url, {
        method: incoming.method,
        headers: /** @type {Record<string, string>} */ (incoming.headers),
        body: body.length > 0 ? body : undefined,
      }),
    );
    const text = await response.text();
    outgoing.writeHead(response.status, Object.fromEntries(response.headers)).end(text);
  } catch (error) {
    // The World reports an unknown run, and an order that does not await approval, with status 404.
    const { status = 500, message } = /** @type {Error & { status?: number }} */ (error);
    outgoing.writeHead(status, { "Content-Type": "text/plain; charset=utf-8" }).end(`${message}\n`);
  }
});

server.listen(port, "127.0.0.1", async () => {
  await world.start?.();
  console.log(`listening on ${baseUrl}`);
});
