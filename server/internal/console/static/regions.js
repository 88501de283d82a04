// The neighbouring regions and the messages deferred for them.

import { get } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, duration } from "./format.js";
import { badge, card, muted, table } from "./ui.js";

/**
 * server/wire/regions.go defines it.
 * @typedef {object} Neighbour
 * @property {string} region
 * @property {"up" | "down" | "rejecting"} state
 * @property {string} [error]
 * @property {string} outbox
 * @property {number} deferred
 * @property {number} parked
 * @property {string} [oldestAt]
 * @property {number} deferredBytes
 * @property {number} quotaBytes
 * @property {string} [relocationError]
 */

/** @param {Neighbour} n */
function condition({ state, deferred, relocationError }) {
  if (state !== "up") return badge("bad", state === "down" ? "Down" : "Rejecting");
  if (deferred === 0) return badge("good", "Up");
  return relocationError ? badge("warn", "Delayed") : badge("info", "Relocating");
}

/** @param {Neighbour} n */
const deadLetters = ({ outbox, parked }) =>
  parked === 0 ? "0" : h("a", { href: `#/topics/${encodeURIComponent(outbox)}/groups/relocation/dead-letters` }, count(parked));

/** Returns the card, or false for a cluster without neighbours. */
export async function regionsCard() {
  /** @type {{region: string, residency: string, neighbours: Neighbour[]}} */
  const { region, residency, neighbours } = await get("v1/regions");
  return neighbours.length > 0 && card("Neighbouring regions", muted(`This is ${region} · residency ${residency}`), table([
    { title: "Region", cell: (n) => h("strong", {}, n.region) },
    { title: "State", cell: condition },
    { title: "Deferred", class: "num", cell: (n) => count(n.deferred) },
    { title: "Oldest", class: "num", cell: (n) => (n.oldestAt ? duration(Math.max(Date.now() - Date.parse(n.oldestAt), 0) / 1000) : muted("–")) },
    { title: "Dead letters", class: "num", cell: deadLetters },
    { title: "Quota used", class: "num", cell: (n) => `${bytes(n.deferredBytes)} of ${bytes(n.quotaBytes)}` },
    { title: "", class: "wide", cell: (n) => muted(n.error ?? n.relocationError ?? "") },
  ], neighbours));
}
