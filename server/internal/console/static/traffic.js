// The cluster's Valkey traffic, for the overview and the Valkey page.

import { h } from "./dom.js";
import { count, rate } from "./format.js";
import { card, empty, notice, table, tiles } from "./ui.js";

/** @param {Pick<ValkeyTraffic, "commandRate" | "connections"> & {keys: number}} totals */
export const totalTiles = ({ commandRate, connections, keys }) => [
  { label: "Commands", value: rate(commandRate), help: "On all nodes, in the last 5 seconds" },
  { label: "Connected clients", value: count(connections) },
  { label: "Keys", value: count(keys) },
];

/** @param {string[]} nodes */
export const missingNotice = (nodes) => nodes.length > 0 && notice("warn", `The Valkey traffic of ${nodes.join(" and ")} is missing.`);

/**
 * The Valkey port's part of the overview.
 * @param {NonNullable<Overview["valkey"]>} summary
 */
export const valkeySummary = (summary) => h("section", { class: "stack", "aria-label": "Valkey" },
  h("div", { class: "bar" }, h("h2", {}, "Valkey"), h("a", { href: "#/valkey" }, "Commands, keys and clients")),
  tiles(totalTiles(summary)),
  missingNotice(summary.missing ?? []));

/** @param {ValkeyTraffic} traffic */
export const busiestCard = ({ busiest }) => card("Busiest commands", null, busiest
  ? table([
    { title: "Command", class: "grow", cell: (c) => h("code", {}, c.command.toUpperCase().replace("|", " ")) },
    { title: "Rate", class: "num", cell: (c) => rate(c.rate) },
  ], busiest)
  : empty("No traffic", "No command ran in the last few seconds."));
