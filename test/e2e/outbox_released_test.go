package e2e

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// Projects on the API of 0.9.0, except that schema prints the constant in $OUTBOX_TABLE. shop writes the order of its
// argument, and relay also handles the orders.
var releasedOutboxProjects = map[string]struct {
	run   string
	files map[string]string
}{
	"JavaScript": {"node %s.js", map[string]string{
		"package.json": `{"type": "module"}`,
		"schema.js":    `import * as tercet from "./lib/tercet/index.js"; console.log(tercet[process.env.OUTBOX_TABLE]);`,
		"shop.js": `import pg from "pg";
import { orders } from "./jobs.js";
const client = new pg.Client(process.env.DATABASE_URL);
await client.connect();
await client.query("BEGIN");
await orders.sendInTransaction(client, { id: Number(process.argv[2]) }, { key: "k", delaySeconds: 1, headers: { "x-tenant": "acme" } });
await client.query("COMMIT");
await client.end();`,
		"relay.js": `import pg from "pg";
import { orders } from "./jobs.js";
import { runWorker } from "./lib/tercet/index.js";
const print = orders.handler("print", (order, { key, headers }) => console.log("got", order.id, key, headers["x-tenant"]));
runWorker([print], { outbox: new pg.Pool({ connectionString: process.env.DATABASE_URL }) });`,
	}},
	"Python": {"python -u %s.py", map[string]string{
		"requirements.txt": "",
		"schema.py":        `import os, tercet_queue; print(getattr(tercet_queue, os.environ["OUTBOX_TABLE"]))`,
		"shop.py": `import os, sys, psycopg
from queue_handlers import Order, orders
with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    orders.send_in_transaction(connection, Order(id=sys.argv[1]), key="k", delay=1, headers={"x-tenant": "acme"})`,
		"relay.py": `import os, psycopg
from queue_handlers import Order, orders
from tercet_queue import Message
from tercet_queue.worker import run
@orders.handler("print")
def show(message: Message[Order]):
    print(f"got {message.payload.id} {message.key} {message.headers['x-tenant']}")  # one write: another handler prints too
run(outbox=lambda: psycopg.connect(os.environ["DATABASE_URL"]))`,
	}},
}

// TestReleasedOutboxRows runs a rollout from the client of a release, on the table that the release recommended: each
// version relays the other's rows.
//
//tier:processes LATEST
func TestReleasedOutboxRows(t *testing.T) {
	testenv.Integration(t)
	t.Run("0.9.0", func(t *testing.T) { runOutboxRollout(t, "0.9.0", "OUTBOX_SCHEMA", "public.tercet_outbox") })
	for _, version := range []string{"0.10.0", "0.11.0", "0.12.0"} {
		t.Run(version, func(t *testing.T) { runOutboxRollout(t, version, "OUTBOX_MIGRATION", "tercet_queue.tercet_outbox") })
	}
}

// runOutboxRollout creates the table with one of the release's constants.
func runOutboxRollout(t *testing.T, version, constant, table string) {
	p, db, _ := newOutboxProject(t, 1)
	for language, c := range releasedOutboxProjects {
		create := func(commands ...string) project {
			app := newProject(t, directoryBeside(t, "clients", "outbox"), c.files)
			app.with("RELEASED=" + harness.BinaryOfRelease(t, version)).run(commands...)
			return app.with(p.env...).with("PYTHONPATH=", "TERCET_PREVIEW="+strings.ToLower(language), "OUTBOX_TABLE="+constant)
		}
		released, updated := create(`"$RELEASED" init`), create(`"$RELEASED" init`, "tercet init --update --force")
		db.query("DROP TABLE IF EXISTS public.tercet_outbox; DROP SCHEMA IF EXISTS tercet_queue CASCADE;" +
			released.run(fmt.Sprintf(c.run, "schema")))
		for id, step := range []struct{ writer, relay project }{{released, updated}, {updated, released}} {
			step.writer.run(fmt.Sprintf(c.run+" %d", "shop", id))
			db.until("count(*) = 1 FROM " + table)
			relay := step.relay.start("exec " + fmt.Sprintf(c.run, "relay"))
			p.await(relay, fmt.Sprintf("got %d k acme", id))
			p.terminate(relay)
			db.until("count(*) = 0 FROM " + table)
		}
	}
}
