import assert from "node:assert/strict";
import { test } from "node:test";
import { field, readFrames, storedHeaders, writeFrames } from "../build/modules/frames.js";
import { receivedDetails } from "../build/modules/push-delivery.js";

let seed = Number(process.env.TERCET_SEED) % 2 ** 30 || 1;
const random = (below) => (seed = (seed * 48271) % 2147483647) % below;
const text = () => ["x", "ż", "🙂"][random(3)].repeat([0, 1, 63, 64, 127, 128, 16383, 16384][random(8)]);
const frame = (head, body) => ({ head, body, headBytes: Buffer.byteLength(head), bodyBytes: Buffer.byteLength(body) });
const read = (data) => readFrames(data, (head, body) => frame(Buffer.from(head, "latin1").toString(), body.toString()));

test(`frames are read as they were written (seed ${seed})`, () => {
  for (let i = 0; i < 200; i++) {
    const frames = Array.from({ length: random(4) }, () => frame(text(), text()));
    assert.deepEqual(read(writeFrames(frames)), frames);
  }
});

test("damaged input ends in an error, or in frames within it", () => {
  for (let i = 0; i < 5000; i++) {
    const data = Buffer.from(Array.from({ length: random(12) }, () => [0, 1, 2, 5, 0x80, 0xff][random(6)]));
    try {
      const sizes = readFrames(data, (head, body) => 2 + head.length + body.length);
      assert(sizes.reduce((a, b) => a + b, 0) <= data.length);
    } catch (error) {
      assert.match(error.message, /not a batch/, data.toString("hex"));
    }
    const parts = Array.from({ length: random(9) }, () => ["--b\r\n", "\r\n", "a: 1", "Vqs-Message-Id: "][random(4)]);
    let found = 0;
    receivedDetails({ headers: { "content-type": "multipart/mixed; boundary=b" }, body: Buffer.from(parts.join("")) }, () => found++);
    assert.equal(found, parts.filter((part) => part === "--b\r\n").length);
  }
});

test("an application's header is never taken for the protocol's", () => {
  const head = "Content-Type: a/b\nx: Vqs-Expires-At: 1\nx: K\xf6ln\n__proto__: \xc5\x81\nempty: \n";
  assert.equal(field(head, "Vqs-Expires-At: "), undefined);
  assert.deepEqual(Object.entries(storedHeaders(head)), [["x", "Vqs-Expires-At: 1, Köln"], ["__proto__", "Ł"], ["empty", ""]]);
});
