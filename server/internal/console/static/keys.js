// The blocked and the busiest keys of a group that delivers by key.

import { ApiError, pathOf, read } from "./api.js";
import { h } from "./dom.js";
import { figure } from "./figures.js";
import { plural, relative } from "./format.js";
import { messageLink } from "./location.js";
import { badge, card, empty, errorNotice, muted, table } from "./ui.js";

/**
 * @typedef {object} GroupKey
 * @property {string} key
 * @property {"active" | "limited" | "failing"} state
 * @property {number} ready
 * @property {number} inflight
 * @property {number} returned
 * @property {string} messageId
 * @property {string} oldestAt
 * @property {number} deliveryCount
 * @property {string} [nextAt]
 * @property {string} [lastError]
 */

/** @type {Record<GroupKey["state"], [Tone, string]>} */
const states = { active: ["good", "Active"], limited: ["warn", "At its limit"], failing: ["bad", "Failing"] };

/**
 * @param {GroupKey} k
 * @param {Settings} settings
 */
function cause(k, settings) {
  if (k.state === "limited" && settings.keyRate && k.nextAt) return muted(`Next delivery ${relative(k.nextAt)}`);
  if (k.state !== "failing") return muted("Waits for its messages in flight");
  return `${k.lastError ?? "No error recorded"} (${plural(k.deliveryCount, "attempt")}${k.nextAt ? `, next ${relative(k.nextAt)}` : ""})`;
}

/**
 * @param {Route} route
 * @param {GroupDetail} group
 * @param {Settings} settings
 */
export async function keyCards(route, group, settings) {
  if (!settings.ordered && !settings.fair && !settings.keyConcurrency && !settings.keyRate) return [];
  /** @type {{total: number, blocked: GroupKey[], busiest: GroupKey[], partial?: boolean}} */
  let keys;
  try {
    keys = await read(route, `v1/${pathOf(group)}/keys`);
  } catch (error) {
    // Keys are part of the messages, which a node without a quorum withholds. The group's status is still worth showing.
    if (error instanceof ApiError && error.status === 503) return [card("Keys", null, errorNotice(error))];
    throw error;
  }
  const { total, blocked, busiest, partial } = keys;
  const extent = partial ? `Sampled from about ${plural(total, "key")}` : plural(total, "key");
  /** @type {Column<GroupKey>[]} */
  const shared = [
    { title: "Key", cell: (k) => h("span", { class: "name" }, k.key) },
    { title: "State", cell: (k) => badge(...states[k.state]) },
    { title: "Ready", class: "num", cell: (k) => figure(k.ready) },
  ];
  return [
    blocked.length > 0 && card("Blocked keys", null, table([
      ...shared,
      { title: "First message", class: "wide", cell: (k) => h("a", { class: "mono", href: messageLink(group.topicPath, k.messageId) }, k.messageId) },
      { title: "Cause", class: "grow", cell: (k) => cause(k, settings) },
    ], blocked)),
    card("Busiest keys", muted(extent), total === 0 ? empty("No keys", "No unacknowledged message has a key.") : table([
      ...shared,
      { title: "In flight", class: "num", cell: (k) => figure(k.inflight) },
      { title: "Retrying", class: "num wide", cell: (k) => figure(k.returned) },
      { title: "Oldest", class: "num wide", cell: (k) => relative(k.oldestAt) },
    ], busiest)),
  ];
}
