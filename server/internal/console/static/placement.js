// Where a topic lives in an installation with cells, and the actions that change it.

import { change, get, pathOf } from "./api.js";
import { ask, field, select } from "./dialog.js";
import { h } from "./dom.js";
import { figure } from "./figures.js";
import { count, sentence } from "./format.js";
import { badge, button, card, errorNotice, facts, moment, muted, table } from "./ui.js";

/** An offset is its cell's number times this, plus the offset within the cell. */
const offsetsPerCell = 2 ** 44;

/** @param {number} offset */
export const cellOf = (offset) => Math.floor(offset / offsetsPerCell);

/** @param {number} offset */
export const offsetInCell = (offset) => offset % offsetsPerCell;

/**
 * Returns the offset at which a listing continues: the given one, or the start of the next cell that responds, or null after the last.
 * @param {TopicPart[]} parts empty in a single cluster
 * @param {number} offset
 * @param {boolean} [unacknowledged] also skips what the group has acknowledged
 */
export function continueAt(parts, offset, unacknowledged) {
  if (parts.length === 0) return offset;
  const part = parts.find((p) => p.cell >= cellOf(offset));
  return part ? Math.max(offset, unacknowledged ? part.oldestOffset : part.cell * offsetsPerCell) : null;
}

/** @param {number[]} ids */
export const cellList = (ids) => `${ids.length === 1 ? "cell" : "cells"} ${ids.join(", ")}`;

/** @param {TopicRoute} r */
export const routeBadges = (r) => [r.pinned && badge("muted", "Pinned"), r.changing && badge("info", "Changing")];

/**
 * @param {Row} topic
 * @param {string} verb
 * @param {object} [body]
 * @returns {Promise<TopicRoute>}
 */
const changeRoute = (topic, verb, body) => change("POST", `v1/${pathOf(topic)}/${verb}`, body);

const pauseNote = "Stored messages stay where they are and are still delivered. Publishes wait for a moment. A change that would weaken a guarantee is refused.";

/** @param {Row} topic */
const spread = (topic) => ask({
  title: `Spread topic ${topic.topic}?`,
  content: [
    h("p", {}, "New messages go to all active cells. ", pauseNote),
    h("p", {}, "From then on, an idempotency key counts per message key, and a batch with keys may be stored in part."),
  ],
  action: "Spread topic",
  submit: async () => `Spread topic ${topic.topic} over ${cellList((await changeRoute(topic, "spread")).open)}.`,
});

/**
 * @param {Row} topic
 * @param {number[]} targets
 */
const move = (topic, targets) => ask({
  title: `Move topic ${topic.topic}?`,
  content: [h("p", {}, "New messages go to one cell. ", pauseNote), field("Destination", select("cell", targets.map((id) => [String(id), `Cell ${id}`])))],
  action: "Move topic",
  submit: async (value) => `Moved topic ${topic.topic} to ${cellList((await changeRoute(topic, "move", { cell: Number(value("cell")) })).open)}.`,
});

/**
 * @param {Row} topic
 * @param {boolean} pinned
 */
function pinButton(topic, pinned) {
  const [label, effect] = pinned ? ["Unpin", "The balancer may move or spread the topic again."] : ["Pin", "The balancer leaves the topic where it is."];
  return button(label, () => ask({
    title: `${label} topic ${topic.topic}?`,
    content: h("p", {}, effect),
    action: label,
    submit: async () => {
      await changeRoute(topic, label.toLowerCase());
      return `${label}ned topic ${topic.topic}.`;
    },
  }), "small");
}

/** @param {TopicRoute} r */
function keyPlacement({ keys, home }) {
  if (keys === "home") return `Go to cell ${home}`;
  return keys === "hashed" ? "Spread by message key, else by idempotency key" : "Spread by idempotency key";
}

/**
 * Reads a topic's route. A failure is returned, so that the rest of the topic's page is still shown.
 * @param {Status} status
 * @param {string} topicPath
 * @returns {Promise<TopicRoute | Error | undefined>} undefined in a single cluster
 */
export const loadRoute = async (status, topicPath) => status.cells && get(`v1/topics/${topicPath}/route`).catch((error) => error);

/**
 * @param {Row} topic
 * @param {TopicRoute | Error} r
 * @param {Status} status
 */
export function routeCard(topic, r, status) {
  if (r instanceof Error) return card("Route", null, h("div", { class: "padded" }, errorNotice(r)));
  const active = status.cells?.active ?? [];
  const targets = active.filter((id) => r.open.length > 1 || id !== r.open[0]);
  const shares = r.shares ?? [];
  const stored = shares.reduce((total, s) => total + s.stored, 0);
  return card("Route",
    [routeBadges(r), status.admin && [
      active.length > 1 && button("Spread", () => spread(topic), "small"),
      targets.length > 0 && button("Move", () => move(topic, targets), "small"),
      pinButton(topic, r.pinned),
    ]],
    facts([
      ["New messages", `Go to ${cellList(r.open)}`],
      r.open.length > 1 && ["Messages with a key", keyPlacement(r)],
      ["Last change", r.changedAt ? moment(r.changedAt) : muted("never")],
      r.reason !== undefined && ["Reason", sentence(r.reason)],
    ]),
    table([
      { title: "Cell", cell: (s) => h("strong", {}, `Cell ${s.cell}`) },
      { title: "State", cell: (s) => h("div", { class: "title" }, r.open.includes(s.cell) ? badge("good", "Open") : badge("info", "Draining"), !s.up && badge("bad", "Down")) },
      { title: "Share", class: "wide", cell: (s) => s.up && h("progress", { max: Math.max(stored, 1), value: s.stored, "aria-label": `${count(s.stored)} of ${count(stored)}` }) },
      { title: "Stored", class: "num", cell: (s) => (s.up ? figure(s.stored) : muted("–")) },
      { title: "Delayed", class: "num", cell: (s) => (s.up ? figure(s.delayed) : muted("–")) },
    ], shares));
}
