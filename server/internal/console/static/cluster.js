// The cluster's nodes and elections.

import { change, get } from "./api.js";
import { backupCard } from "./backup.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { bytes, count, duration, relative } from "./format.js";
import { healthNotice } from "./overview.js";
import { regionsCard } from "./regions.js";
import { scrubCards } from "./scrub.js";
import { badge, button, card, empty, facts, footer, heading, linkButton, moment, muted, table } from "./ui.js";

/** @param {Member} node */
const transfer = (node) => ask({
  title: `Make ${node.id} the leader?`,
  content: h("p", {}, "Requests wait for a moment while leadership moves. No acknowledged message is lost."),
  action: "Transfer leadership",
  submit: async () => {
    /** @type {{leader: string}} */
    const { leader } = await change("POST", "v1/cluster/transfer", { id: node.id });
    return leader === node.id ? `${leader} is the leader.` : "The transfer has started.";
  },
});

/**
 * @param {Member} node
 * @param {boolean} own whether it serves this page
 */
const kill = (node, own) => ask({
  title: `Kill ${node.id}?`,
  content: [
    h("p", {}, "The process ends with SIGKILL, as in a crash. tercet dev starts it again after 2 seconds."),
    own && h("p", {}, "This node serves the console, so the page reconnects once it is back."),
  ],
  action: "Kill node",
  danger: true,
  submit: async () => {
    await change("POST", `v1/console/nodes/${encodeURIComponent(node.id)}/kill`);
    return `Killed ${node.id}.`;
  },
});

/** @param {Member} node */
function condition({ reachable, report, inSync, role, slowDisk }) {
  if (!reachable) return badge("bad", "Unreachable");
  if (slowDisk) return badge("warn", "Slow disk");
  if (report?.problem) return badge("warn", "Not ready");
  if (role === "nonvoter") return badge("info", "Joining");
  return inSync ? badge("good", "In sync") : badge("warn", "Catching up");
}

/**
 * @param {Member} node
 * @param {Status} status
 */
function nodeCard(node, status) {
  const { report, lag } = node;
  const leads = node.role === "leader" && node.reachable;
  const unknown = () => muted("–");
  return h("section", { class: `card node${leads ? " leader" : ""}${node.reachable ? "" : " down"}`, "aria-label": `Node ${node.id}` },
    h("header", {}, h("div", { class: "title" }, h("h2", {}, node.id), leads ? badge("info", "Leader") : node.reachable && muted(node.role)), condition(node)),
    facts([
      ["Zone", node.zone],
      ["Address", node.http],
      ["Lag", lag === null ? unknown() : `${count(lag)} ${lag === 1 ? "entry" : "entries"}`],
      ["Applied index", report ? count(report.appliedIndex) : unknown()],
      ["fsync mean", report?.fsync.count ? duration(report.fsync.meanSeconds) : unknown()],
      ["fsync p99", report?.fsync.count ? `≤ ${duration(report.fsync.p99Seconds)}` : unknown()],
      ["Disk free", report ? h("span", { class: report.diskFree < 2 * report.diskReserve && "bad", title: `Publishes stop below ${bytes(report.diskReserve)}` }, bytes(report.diskFree)) : unknown()],
      ["Version", report?.version ?? (node.reachable ? muted("not reported") : unknown())],
      ["Uptime", report ? duration(report.uptimeSeconds) : unknown()],
      report?.problem !== undefined && ["Problem", report.problem],
      node.slowDisk !== undefined && ["Disk", `${node.id} ${node.slowDisk}`],
    ]),
    status.admin && footer(node.id === status.node ? "Serves this page" : "",
      !leads && node.reachable && node.inSync && status.serving && button("Make leader", () => transfer(node), "small"),
      report?.killable && button("Kill", () => kill(node, node.id === status.node), "small danger")));
}

/** @param {Route} route */
export async function clusterPage({ status }) {
  /** @type {[Cluster, Child, Child]} */
  const [cluster, regions, scrubs] = await Promise.all([get("v1/console/cluster"), regionsCard(), scrubCards()]);
  return [
    heading(status.cells ? `Cluster of cell ${status.cells.self}` : "Cluster", {
      note: `Term ${count(cluster.term)} · durability ${cluster.durability} · feature level ${cluster.featureLevel} · ID ${cluster.clusterId}`,
      actions: status.cells && linkButton("All cells", "#/cells"),
    }),
    healthNotice(status),
    h("div", { class: "nodes" }, cluster.nodes.map((node) => nodeCard(node, status))),
    await backupCard(),
    regions,
    scrubs,
    card("Elections", null, cluster.elections.length === 0 ? empty("No leader has been elected since these nodes started") : table([
      { title: "Leader", cell: (e) => h("strong", {}, e.leader) },
      { title: "Term", class: "num", cell: (e) => count(e.term) },
      { title: "First seen", class: "num", cell: (e) => moment(e.at) },
      { title: "", class: "num wide", cell: (e) => muted(relative(e.at)) },
    ], cluster.elections)),
  ];
}
