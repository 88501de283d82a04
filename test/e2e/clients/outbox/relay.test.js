// What the relays of both languages must do. RELAY names one.
import assert from "node:assert/strict";
import { beforeEach, describe, test } from "node:test";
import {
  call, cappedTopic, closedURL, declared, newTopic, pool, programs, proxy, range, startWorker, stored, topic as named, transaction, until,
} from "./support.js";

const rows = async () => (await pool.query("SELECT topic, error FROM tercet_outbox ORDER BY id")).rows;
const payloads = async (topic) => (await stored(topic)).map((m) => m.payload);
const drained = () => until(async () => (await rows()).length === 0);
const backdate = (seconds) => pool.query("UPDATE tercet_outbox SET created_at = created_at - make_interval(secs => $1)", [seconds]);
const health = () => fetch(`http://127.0.0.1:${process.env.FREE_PORT}`).then((r) => r.json()).then((h) => h.outbox, () => ({}));

function commit(topic, list, options) {
  return transaction(async (tx) => {
    for (const payload of list) await topic.sendInTransaction(tx, payload, options);
  });
}

describe(process.env.RELAY, () => {
  const program = programs[process.env.RELAY];
  const flush = (env) => program.run(["flush"], env);
  function startRelay(t, env) {
    const stop = program.start(["relay", process.env.FREE_PORT], env);
    t.after(() => stop("SIGKILL"));
    return stop;
  }
  beforeEach(() => pool.query("DELETE FROM tercet_outbox"));

  test("rows go in order and in batches, once, and never as a first attempt", async (t) => {
    const [topic, others, requests] = [newTopic(), range(40).map(() => newTopic()), []];
    await commit(topic, range(1200));
    for (const other of others) await commit(other, [1]);
    const { url } = await proxy(t, async (request, forward) => {
      const reply = await forward();
      return request.path.includes(topic.name) && requests.push(request) === 2 ? undefined : reply;
    });
    await flush({ TERCET_URL: `${await closedURL(t)},${url}` });
    assert.deepEqual(await payloads(topic), range(1200));
    for (const other of others) assert.deepEqual(await payloads(other), [1]);
    assert.deepEqual(requests.map((r) => r.headers["tercet-first-attempt"]), Array(13).fill(undefined));
    assert.deepEqual(await rows(), []);
  });

  test("Python's rows keep their bytes and headers", async () => {
    const topic = newTopic();
    await programs.Python.run(["send_bytes", topic.name]);
    await flush();
    const [message] = (await call("GET", `/v1/topics/${topic.name}/messages`)).messages;
    assert.deepEqual([...Buffer.from(message.body, "base64")], range(256));
    for (const text of ["application/octet-stream", "clé", "Zoë 🙂"]) assert.match(JSON.stringify(message), new RegExp(text));
  });

  test("options work, and a delay counts from the call", async (t) => {
    const [plain, delayed, debounced, requests] = [newTopic(), newTopic(), await declared(), []];
    await commit(plain, [1, 2], { idempotencyKey: "once", retentionSeconds: 600, deploymentId: "blue", key: "clé" });
    await commit(plain, [3], { delaySeconds: 900, headers: { "Tercet-Durability": "all" } });
    await commit(delayed, [1], { deliverAt: new Date(Date.now() + 4_000_000) });
    await commit(debounced, [1, 2, 3], { delaySeconds: 30, debounce: { key: "k", maxWaitSeconds: 60 } });
    await backdate(1000);
    await flush({ TERCET_URL: (await proxy(t, (request, forward) => (requests.push(request), forward()))).url });
    const to = ({ name }) => requests.filter(({ path }) => path.includes(name));
    assert.deepEqual(await rows(), []);
    assert.deepEqual(await payloads(plain), [1, 3]);
    assert.deepEqual(to(plain).map((r) => r.headers["tercet-durability"]), [undefined, "all"]);
    for (const line of ["retention-seconds: 600", "deployment-id: blue", "tercet-key: clé"]) assert(to(plain)[0].body.includes(line));
    assert.match(String(to(delayed)[0].body), /vqs-delay-seconds: (3000|29\d\d)\n/);
    assert.equal(await new Promise((resolve) => startWorker(t, [debounced.handler("g", resolve)], { concurrency: 1 })), 3);
  });

  test("a row that commits while later ones are being sent is not skipped", async (t) => {
    const [topic, late] = [newTopic(), await pool.connect()];
    t.after(() => late.release());
    await commit(topic, [1]);
    await late.query("BEGIN");
    await topic.sendInTransaction(late, 2);
    await commit(topic, [3]);
    await flush({ TERCET_URL: (await proxy(t, (_, forward) => late.query("COMMIT").then(forward))).url });
    assert.deepEqual(await payloads(topic), [1, 3, 2]);
  });

  test("a preview relays only its own rows", async () => {
    const [topic, preview] = [newTopic(), { TERCET_PREVIEW: "pr/1" }];
    Object.assign(process.env, preview);
    await commit(topic, ["preview"]).finally(() => delete process.env.TERCET_PREVIEW);
    await flush();
    await commit(topic, ["production"]);
    await flush(preview);
    assert.deepEqual(await payloads(named(`preview__pr_2F1__${topic.name}`)), ["preview"]);
    assert.equal((await rows()).length, 1);
  });

  test("a refused row stays with its error, and blocks nothing", async (t) => {
    const topic = await cappedTopic();
    // Older clients wrote such rows.
    const invalid = [{ "vqs-retention-seconds": "1" }, { "tercet-durability": "some" }, { long: "x".repeat(20_000) }];
    for (const [i, headers] of invalid.entries()) {
      await commit(topic, [i + 1]);
      await pool.query("UPDATE tercet_outbox SET headers = headers || $1 WHERE body = $2", [headers, Buffer.from(`${i + 1}`)]);
    }
    await commit(topic, [4], { delaySeconds: 30 * 86400 });
    await commit(topic, [5, "x".repeat(200_000), 6]);
    const { url } = await proxy(t, ({ body }, forward) => (body.length > 100_000 ? { status: 413 } : forward()));
    const stop = startRelay(t, { TERCET_URL: url });
    await until(() => health().then(({ refused, oldestSeconds }) => refused === 5 && oldestSeconds === 0));
    assert.deepEqual(await payloads(topic), [5, 6]);
    assert.match((await rows())[0].error, /retention/i);
    await pool.query("UPDATE tercet_outbox SET headers = headers - 'vqs-retention-seconds', error = NULL");
    await until(async () => (await payloads(topic)).includes(1));
    assert.equal(await stop(), 0);
  });

  test("a full topic delays only itself, and keeps its order", async (t) => {
    const [full, other] = [await declared(), await declared()];
    await call("PUT", `/v1/topics/${full.name}`, { depthMax: 37 });
    await commit(full, range(700));
    await backdate(500);
    startRelay(t);
    await until(async () => (await rows()).length === 700 - 37);
    await commit(other, [1]);
    await until(async () => (await payloads(other)).length === 1);
    assert((await health()).oldestSeconds >= 500);
    await call("PUT", `/v1/topics/${full.name}`, { depthMax: 1000 });
    await drained();
    assert.deepEqual(await payloads(full), range(700));
  });

  test("the health check tells a table that does not respond from an empty one", async (t) => {
    const shows = (age) => until(async () => (await health()).oldestSeconds === age);
    startRelay(t);
    await shows(0);
    await transaction((tx) => tx.query("LOCK tercet_outbox").then(() => shows(null)));
    await shows(0);
  });

  test("the relay leaves a silent node, and stores each row once", async (t) => {
    const topic = newTopic();
    await commit(topic, range(3));
    const silent = await proxy(t, (_, forward) => forward().then(() => new Promise(() => {})));
    await flush({ TERCET_URL: `${silent.url},${process.env.TERCET_URL}` });
    assert.deepEqual([await payloads(topic), await rows()], [range(3), []]);
  });

  test("a wrong token or scheme refuses no row", async (t) => {
    const topic = newTopic();
    await commit(topic, [1]);
    const codes = ["unauthorized", "forbidden", "bad_request"];
    const refusal = (code) => ({ status: 403, body: JSON.stringify({ code, error: code, outcome: "none" }) });
    await flush({ TERCET_URL: (await proxy(t, (_, forward) => (codes.length > 0 ? refusal(codes.pop()) : forward()))).url });
    assert.deepEqual(await payloads(topic), [1]);
  });

  test("one relay sends at a time, and one killed before its deletion repeats nothing", async (t) => {
    const topic = await declared();
    await commit(topic, range(3));
    const silent = await proxy(t, (_, forward) => forward().then(() => new Promise(() => {})));
    const stop = startRelay(t, { TERCET_URL: silent.url });
    await until(async () => (await payloads(topic)).length === 3);
    await stop("SIGKILL");
    await transaction(async (tx) => {
      await tx.query("SELECT pg_advisory_xact_lock('tercet_outbox'::regclass::oid::int, hashtext(''))");
      await assert.rejects(flush(), /stay in the outbox: another relay holds the lock/);
    });
    assert.equal((await rows()).length, 3);
    await flush();
    assert.deepEqual([await payloads(topic), await rows()], [range(3), []]);
  });

  test("large rows are read a few at a time", async (t) => {
    const [topic, left] = [newTopic(), []];
    await commit(topic, [20, 5, 5, 5].map((mebibytes) => "x".repeat(mebibytes << 20)));
    const { url } = await proxy(t, async (request, forward) => {
      if (request.path.includes(topic.name)) left.push((await rows()).length); // a slow request also causes probes
      return forward();
    });
    await flush({ TERCET_URL: url });
    assert.deepEqual([left[0], left[1], left[3], await rows()], [4, 3, 1, []]);
  });
});
