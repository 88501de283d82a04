// Clients that know only the node's OpenAPI description.
import assert from "node:assert/strict";
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { createClient as generate } from "@hey-api/openapi-ts";
import createFetchClient from "openapi-fetch";
import ts from "typescript";
import { nodes } from "./cluster.mjs";

const baseUrl = nodes[0].url;
const order = { id: 7, note: "café" };
const headers = { Accept: "application/json" };
const payloadOf = (message) => JSON.parse(Buffer.from(message.body, "base64"));

test("@hey-api/openapi-ts sends, receives and acknowledges", async (t) => {
  const dir = await mkdtemp(join(tmpdir(), "tercet-generated-"));
  t.after(() => rm(dir, { recursive: true }));
  const input = await (await fetch(`${baseUrl}/v1/openapi.json`)).json();
  await generate({ input, output: dir, logs: { level: "silent", file: false } });
  for (const file of await readdir(dir, { recursive: true })) {
    if (!file.endsWith(".ts")) continue;
    const source = await readFile(join(dir, file), "utf8");
    await writeFile(join(dir, file.replace(/ts$/, "js")), ts.transpile(source, { module: "commonjs", target: "es2025" }));
  }
  const types = await readFile(join(dir, "types.gen.ts"), "utf8");
  assert.ok(types.includes("Accept: 'application/json'"), "the types require Accept");
  assert.match(types.match(/type SendData = \{.*?body\?: \w+/s)[0], /unknown$/);

  const { send, receive, acknowledge } = createRequire(import.meta.url)(dir);
  const options = { baseUrl, throwOnError: true, path: { topic: "hey-api", group: "g" } };
  const sent = await send({ ...options, body: order });
  const [message] = (await receive({ ...options, headers })).data.messages;
  assert.deepEqual([message.messageId, message.contentType, payloadOf(message)], [sent.data.messageId, "application/json", order]);
  const done = await acknowledge({ ...options, path: { ...options.path, receiptHandle: message.receiptHandle } });
  assert.equal(done.response.status, 204);
  assert.equal((await receive({ ...options, headers })).response.status, 204);
});

test("openapi-fetch sends, receives and acknowledges", async () => {
  const client = createFetchClient({ baseUrl });
  const path = { topic: "openapi-fetch", group: "g" };
  await client.POST("/api/v3/topic/{topic}", { params: { path }, body: order });
  const { data, error } = await client.POST("/api/v3/topic/{topic}/consumer/{group}", { params: { path, header: headers } });
  assert.ifError(error);
  assert.deepEqual(data.messages.map(payloadOf), [order]);
  const params = { path: { ...path, receiptHandle: data.messages[0].receiptHandle } };
  const { response } = await client.DELETE("/api/v3/topic/{topic}/consumer/{group}/lease/{receiptHandle}", { params });
  assert.equal(response.status, 204);
});
