// The Valkey port: traffic, keys, clients and refused commands.

import { get } from "./api.js";
import { consoleLink } from "./cells.js";
import { commandChart, loadCommandSeries } from "./charts.js";
import { h } from "./dom.js";
import { nameLink } from "./figures.js";
import { count, duration, plural, sentence } from "./format.js";
import { withQuery } from "./location.js";
import { commandLine } from "./shell.js";
import { busiestCard, missingNotice, totalTiles } from "./traffic.js";
import { badge, card, empty, footer, globOf, heading, linkButton, muted, notice, search, table, tabs, tiles } from "./ui.js";
import { keyLength } from "./value.js";

/**
 * @param {Key} key
 * @param {number} db
 */
function keyLink({ name, path, type, readable }, db) {
  if (readable) return nameLink(name || '""', `#/valkey/value?db=${db}&key=${encodeURIComponent(path)}`);
  return type === "stream" && db === 0 ? nameLink(name, `#/topics/${path}`) : h("span", { class: "name", title: name }, name);
}

/**
 * Returns the command that connects to a node's Valkey port, and what the reader must replace in it.
 * @param {Valkey["nodes"][number]} node
 */
function connection({ address, activity }) {
  const [, host = "", port = ""] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? [];
  const { tls, clientCertificate, password, user } = activity?.requires ?? {};
  const flags = ["-h", encodeURIComponent(host), "-p", port];
  if (tls) flags.push("--tls", "--cacert", "ca.pem");
  if (clientCertificate) flags.push("--cert", "client.pem", "--key", "client.key");
  if (user) flags.push("--user", "NAME");
  if (password) flags.push("--askpass");
  const note = tls ? "ca.pem is the certificate of the cluster's CA. With a public CA, leave out --cacert." : undefined;
  return { line: commandLine("valkey-cli", [], flags) ?? "", note };
}

/**
 * @param {Route} route
 * @param {ReturnType<typeof connection>} cli
 * @param {Valkey["databases"]} databases
 */
async function keysCard({ query, status }, cli, databases) {
  if (!status.admin) return card("Keys", null, empty("Keys are hidden", "Listing keys needs a token with the scope admin."));
  const text = query.get("match") ?? "";
  const cursor = query.get("cursor");
  const db = Number(query.get("db") ?? databases[0]?.db ?? 0);
  /** @type {Keys} */
  const { keys, next } = await get("v1/console/valkey/keys", { db, match: globOf(text), cursor });
  const none = text || cursor ? empty(next ? "No match so far" : "No key matches") : empty("No keys", cli.note, `${cli.line} XADD events '*' type signup`);
  return card("Keys", search("Search keys, or a glob with *", "match"),
    databases.some((d) => d.db !== db || db !== 0) && h("header", {},
      tabs("Database", databases.map((d) => ({ label: `db${d.db} · ${count(d.keys)}`, href: withQuery({ db: d.db, cursor: null }), current: d.db === db })))),
    keys.length === 0 ? none : table([
      { title: "Key", class: "grow", cell: (k) => keyLink(k, db) },
      { title: "Type", cell: (k) => k.type },
      { title: "Length", class: "num", cell: keyLength },
      { title: "TTL", class: "num", cell: (k) => (k.ttlSeconds === null ? muted("none") : duration(k.ttlSeconds)) },
    ], keys),
    Boolean(cursor || next) && footer("In the order of SCAN",
      linkButton("First", cursor !== null && withQuery({ cursor: null }), "small"), linkButton("Next", next !== "" && withQuery({ cursor: next }), "small")));
}

/** The page on a node of a cell other than the first. */
async function keyspaceElsewhere() {
  /** @type {Cells} */
  const { cells } = await get("v1/cells");
  return [heading("Valkey"), h("div", { class: "card" },
    empty("The Valkey keyspace is in the first cell", "Its nodes' consoles show the keys and clients."),
    footer("Consoles of the first cell", cells[0]?.nodes.map((node) => consoleLink(node, "valkey"))))];
}

/** @param {Route} route */
export async function valkeyPage(route) {
  if (route.status.cells?.self) return keyspaceElsewhere();
  /** @type {[Valkey, Series]} */
  const [{ keys, databases, nodes, traffic }, series] = await Promise.all([get("v1/console/valkey/activity"), loadCommandSeries(route)]);
  const addresses = nodes.map((n) => n.address).filter(Boolean);
  // This node responds, and reports what its port requires.
  const sample = nodes.find((n) => n.address && n.id === route.status.node) ?? nodes.find((n) => n.address);
  if (!sample) {
    return [heading("Valkey"), h("div", { class: "card" },
      empty("The Valkey port is off", "Start the nodes with --valkey to accept Valkey and Redis clients.", "tercet server --node-id n1 --data ./n1 --valkey :6379"))];
  }
  const cli = connection(sample);
  const clients = nodes.flatMap((n) => (n.activity?.clients ?? []).map((client) => ({ ...client, node: n.id })));
  const connections = nodes.reduce((total, n) => total + (n.activity?.connections ?? 0), 0);
  /** @type {Map<string, ValkeyRefusal>} */
  const refused = new Map();
  const refusals = nodes.flatMap(({ activity }) => activity?.refused ?? []);
  for (const r of refusals) {
    refused.set(r.command, { ...r, calls: r.calls + (refused.get(r.command)?.calls ?? 0) });
  }
  return [
    heading("Valkey", { note: addresses.join(" · ") }),
    h("div", { class: "stack" }, nodes.map((n) => n.error && notice("warn", `The clients and commands of ${n.id} are missing.`, sentence(n.error))),
      missingNotice((traffic.missing ?? []).filter((id) => !nodes.some((n) => n.id === id && n.error)))),
    tiles([
      ...totalTiles({ ...traffic, connections, keys }),
      { label: "Refused commands", value: count(refused.size), tone: refused.size > 0 && "warn" },
    ]),
    commandChart(series, traffic, busiestCard(traffic)),
    h("div", { class: "pair" },
      await keysCard(route, cli, databases),
      card("Refused commands", null, refused.size === 0
        ? empty("None", "No client has sent an unsupported or disabled command in the last day.")
        : table([
          { title: "Command", cell: (r) => h("code", {}, r.command) },
          { title: "Calls", class: "num", cell: (r) => count(r.calls) },
          { title: "Remedy", class: "wrap", cell: (r) => sentence(r.remedy) },
        ], [...refused.values()].sort((a, b) => b.calls - a.calls)))),
    card("Clients", null,
      clients.length === 0 ? empty("No clients are connected", cli.note, cli.line) : table([
        { title: "Address", cell: (c) => h("code", {}, c.address) },
        { title: "Name", cell: (c) => (c.name ? h("span", { class: "name", title: c.name }, c.name) : muted("–")) },
        { title: "Node", cell: (c) => c.node },
        { title: "Database", class: "num wide", cell: (c) => String(c.db) },
        { title: "User", class: "wide", cell: (c) => h("span", { class: "name" }, c.user) },
        { title: "Library", class: "wide", cell: (c) => h("span", { class: "name" }, `${c.library} ${c.libraryVersion} RESP${c.protocol}`) },
        { title: "Last command", cell: (c) => [h("code", {}, c.lastCommand.toUpperCase() || "–"), " ", c.blocked && badge("info", "blocked")] },
        { title: "Idle", class: "num wide", cell: (c) => duration(c.idleSeconds) },
        { title: "Connected", class: "num wide", cell: (c) => duration(c.ageSeconds) },
      ], clients),
      connections > clients.length && footer(`${count(clients.length)} of ${plural(connections, "client")}`)),
  ];
}
