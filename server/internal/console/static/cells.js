// The cells of an installation: their load, the topics that moved, and the balancer.

import { get } from "./api.js";
import { h } from "./dom.js";
import { nameLink } from "./figures.js";
import { bytes, count, duration, plural, relative, sentence } from "./format.js";
import { withQuery } from "./location.js";
import { healthNotice } from "./overview.js";
import { cellList, routeBadges } from "./placement.js";
import { badge, card, empty, facts, footer, heading, linkButton, moment, muted, pageSize, table } from "./ui.js";

/** @param {number} fraction */
const percent = (fraction) => `${count(100 * fraction)} %`;

/** @param {number} n */
const byteRate = (n) => `${bytes(n)}/s`;

/** @param {string} topic */
const topicLink = (topic) => nameLink(topic, `#/topics/${encodeURIComponent(topic)}`);

/**
 * A link to a page of another node's console.
 * @param {CellNode} node
 * @param {string} path
 */
export const consoleLink = (node, path) => h("a", { href: `${location.protocol}//${node.http}/#/${path}`, rel: "noreferrer" }, node.http);

/**
 * One load against the balancer's threshold, at which the bar is full.
 * @param {string} label
 * @param {number} value
 * @param {number} threshold 0 if there is none
 * @param {(n: number) => string} format
 * @returns {[string, Child]}
 */
function load(label, value, threshold, format) {
  if (threshold <= 0) return [label, format(value)];
  const tone = value > threshold && "warn";
  return [label, h("div", { class: "load" },
    h("span", { class: tone }, format(value), muted(` · busy at ${format(threshold)}`)),
    h("progress", { class: tone, max: threshold, value, "aria-label": label }))];
}

/**
 * @param {InstallationCell} cell
 * @param {Cells} all
 */
function condition(cell, all) {
  if (all.detached) return cell.id === all.self ? badge("bad", "Detached") : badge("muted", "Unknown");
  if (cell.state === "joining") return badge("info", "Joining");
  return [cell.state === "draining" && badge("info", "Draining"), cell.up ? badge("good", "Up") : badge("bad", "Down")];
}

/**
 * @param {InstallationCell} cell
 * @param {Cells} all
 */
function cellCard(cell, all) {
  const { balancer } = all;
  const name = `Cell ${cell.id}`;
  const own = cell.id === all.self;
  const known = own || !all.detached; // a detached cell does not connect to the others
  return h("section", { class: cell.up || !known ? "card node" : "card node down", "aria-label": name },
    h("header", {}, h("div", { class: "title" }, h("h2", {}, name), cell.id === 0 && muted("first cell")), h("div", { class: "actions" }, condition(cell, all))),
    facts([
      cell.up && load("CPU", cell.load.cpu, balancer.cpu, percent),
      cell.up && load("Disk", cell.load.disk, balancer.disk, percent),
      cell.up && load("Log writes", cell.load.logBytesPerSecond, balancer.logBytesPerSecond, byteRate),
      ["Routed topics", `${count(cell.openTopics)} open, ${count(cell.drainingTopics)} draining`],
      cell.up && ["Feature level", String(cell.level)],
    ]),
    table([
      { title: "Node", cell: (n) => [h("strong", {}, n.id), " ", n.leader ? badge("info", "Leader") : known && !n.version && badge("bad", "Unreachable")] },
      { title: "Zone", cell: (n) => n.zone },
      { title: "Console", class: "num", cell: (n) => consoleLink(n, "cluster") },
    ], cell.nodes),
    footer(own ? "Serves this page" : "", muted([...new Set(cell.nodes.map((n) => n.version).filter(Boolean))].join(", "))));
}

/**
 * @param {TopicRoutes} page
 * @param {string | null} after
 */
function routesCard({ routes, next }, after) {
  const none = empty("No topic has moved", "A topic lives in the first cell until the balancer or an administrator moves or spreads it.", "tercet topic spread orders");
  return card("Moved, spread and pinned topics", muted("All other topics live in the first cell"),
    routes.length === 0 ? none : table([
      { title: "Topic", class: "subject", cell: (r) => topicLink(r.topic) },
      { title: "Lives in", cell: (r) => h("div", { class: "title" }, cellList(r.open), routeBadges(r)) },
      { title: "Draining", cell: (r) => (r.draining.length > 0 ? cellList(r.draining) : muted("–")) },
      { title: "Reason", class: "wrap", cell: (r) => (r.reason ? sentence(r.reason) : muted("–")) },
      { title: "Changed", class: "num wide", cell: (r) => (r.changedAt ? moment(r.changedAt) : muted("–")) },
    ], routes),
    Boolean(after || next) && footer("By name",
      linkButton("First", after !== null && withQuery({ after: null }), "small"), linkButton("Next", next ? withQuery({ after: next }) : false, "small")));
}

/** @param {Cells} all */
function balancerCard({ balancer, notes, cells }) {
  const state = !cells[0]?.up ? badge("bad", "Waits for the first cell") : balancer.enabled ? badge("good", "On") : badge("muted", "Off");
  return card("Balancer", state,
    notes?.length ? table([
      { title: "Cell", cell: (n) => String(n.cell) },
      { title: "Topic", class: "subject", cell: (n) => (n.topic ? topicLink(n.topic) : muted("all")) },
      { title: "Why it stays", class: "wrap", cell: (n) => sentence(n.reason) },
      { title: "Noted", class: "num wide", cell: (n) => relative(n.at) },
    ], notes) : cells[0]?.up && empty("No notes", "A note says why the balancer or a drain leaves a topic in place."),
    footer(`A cell is busy when a load has stayed above its threshold for ${duration(balancer.windowSeconds)}.`));
}

/** @param {Route} route */
export async function cellsPage({ status, query }) {
  if (!status.cells) return [heading("Not found"), empty("The console has no such page")];
  const after = query.get("after");
  /** @type {[Cells, TopicRoutes]} */
  const [all, routes] = await Promise.all([get("v1/cells"), get("v1/routes", { after, limit: pageSize })]);
  return [
    heading("Cells", { note: `${plural(all.cells.length, "cell")}. Each load is the highest among a cell's nodes.` }),
    healthNotice(status),
    h("div", { class: "nodes cells" }, all.cells.map((cell) => cellCard(cell, all))),
    routesCard(routes, after),
    balancerCard(all),
  ];
}
