import assert from "node:assert/strict";
import { test } from "node:test";
import { previewPrefix } from "../build/modules/config.js";

test("a Netlify function knows a preview by its request's context, also after a call outside any request", (t) => {
  t.after(() => delete globalThis.Netlify);
  globalThis.Netlify = { context: null };
  assert.equal(previewPrefix(), "");
  globalThis.Netlify.context = { deploy: { context: "production" } };
  assert.equal(previewPrefix(), "");
  globalThis.Netlify.context = { deploy: { context: "deploy-preview" } };
  assert.throws(previewPrefix, /set TERCET_PREVIEW/);
});
