// Each node's last scrub, and its repairs.

import { get } from "./api.js";
import { h } from "./dom.js";
import { bytes, relative } from "./format.js";
import { badge, card, moment, muted, table } from "./ui.js";

/** @param {NodeScrub} node */
function result({ error, last, damagedPacks }) {
  if (error) return muted(error);
  if (last?.damaged || damagedPacks) return [badge("bad", "Damaged"), " ", last?.damaged ? last.problem : damagedPacks?.join("; ")];
  return last ? badge("good", "Sound") : muted("Not scrubbed yet");
}

/** The cards of the cluster page. There are none if the token may not read the scrubs. */
export async function scrubCards() {
  /** @type {{nodes: NodeScrub[]} | null} */
  const scrubs = await get("v1/cluster/scrub").catch(() => null);
  if (!scrubs) return null;
  const repairs = scrubs.nodes.flatMap(({ id, repairs = [] }) => repairs.map((repair) => ({ id, ...repair })))
    .sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
  return [
    card("Scrubs", null, table([
      { title: "Node", cell: (n) => h("strong", {}, n.id) },
      { title: "Result", cell: result },
      { title: "Last complete", class: "num", cell: (n) => (n.last?.finishedAt ? relative(n.last.finishedAt) : muted("–")) },
      { title: "Checked", class: "num", cell: (n) => (n.last ? bytes(n.last.bytes) : muted("–")) },
      { title: "Running pass", class: "num wide", cell: (n) => (n.current ? bytes(n.current.bytes) : muted("–")) },
    ], scrubs.nodes)),
    repairs.length > 0 && card("Repairs", null, table([
      { title: "Node", cell: (r) => h("strong", {}, r.id) },
      { title: "Kind", cell: (r) => badge(r.kind === "lost" ? "bad" : "info", r.kind) },
      { title: "File", cell: (r) => h("span", { title: r.file }, r.file.split("/").at(-1)) },
      { title: "From", cell: (r) => r.source ?? muted("–") },
      { title: "Detail", class: "wide", cell: (r) => h("span", { title: r.detail }, r.detail?.slice(0, 80)) },
      { title: "Time", class: "num", cell: (r) => moment(r.at) },
    ], repairs)),
  ];
}
