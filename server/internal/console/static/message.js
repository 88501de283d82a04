// One message: its body, headers and timeline in each group.

import { delayedButtons } from "./actions.js";
import { ApiError, get, read } from "./api.js";
import { asText, decode, hexView, isJSON, jsonView } from "./body.js";
import { h } from "./dom.js";
import { nameLink } from "./figures.js";
import { bytes, count, groupLabel, plural } from "./format.js";
import { jobButtons } from "./job.js";
import { crumbsOf, messageLink, withQuery } from "./location.js";
import { findById, stateLabels } from "./messages.js";
import { cellOf, offsetInCell } from "./placement.js";
import { reasonLabel } from "./reasons.js";
import { receiveCommand } from "./topics.js";
import { badge, card, empty, facts, footer, heading, moment, notice, table, tabs } from "./ui.js";

/** @type {Record<string, Tone>} */
const tones = { ready: "info", delayed: "muted", leased: "info", waiting: "warn", parked: "bad", acknowledged: "good", lost: "bad" };

/** @type {{path: string, data: Uint8Array} | undefined} a body never changes, so a refresh does not load it again */
let loaded;

/** @param {string} path */
async function loadBody(path) {
  if (loaded?.path !== path) {
    /** @type {{body: string}} */
    const { body } = await get(`v1/console/${path}/body`);
    loaded = { path, data: decode(body) };
  }
  return loaded.data;
}

/**
 * @param {Uint8Array} data
 * @param {number} size of the whole body
 * @param {string | null} wanted
 * @param {string} [title]
 */
export function bodyCard(data, size, wanted, title = "Body") {
  const text = asText(data, size);
  const views = text === undefined ? ["Hex", "Text"] : isJSON(text) ? ["JSON", "Text", "Hex"] : ["Text", "Hex"];
  const view = views.find((name) => name.toLowerCase() === wanted) ?? views[0];
  const content = view === "Hex" ? hexView(data) : view === "JSON" ? jsonView(text ?? "") : new TextDecoder().decode(data);
  return card(title, tabs(`${title} format`, views.map((label) => ({ label, href: withQuery({ view: label.toLowerCase() }), current: label === view }))),
    size === 0 ? empty(`The ${title.toLowerCase()} is empty`) : h("pre", { class: view === "Hex" ? "body hex" : "body", tabindex: 0 }, content),
    size > data.length && footer(`The first ${bytes(data.length)} of ${bytes(size)}`));
}

/**
 * The engine keeps a message's latest delivery and the number of earlier ones.
 * @param {Timeline} timeline
 * @param {GroupTimeline} g
 */
function steps(timeline, g) {
  /** @type {(tone: Tone | "future", label: string, at?: string, detail?: string) => Child} */
  const step = (tone, label, at, detail) =>
    h("li", { class: tone }, h("div", {}, h("span", {}, label), at && moment(at)), detail && h("code", {}, detail));
  const consumer = g.by ?? (g.consumer === "tercet:http" ? undefined : g.consumer);
  const wasDelayed = timeline.visibleAt && Date.parse(timeline.visibleAt) - Date.parse(timeline.publishedAt) >= 1000;
  const dropped = g.state === "lost" && g.reason === "dropped";
  const redriven = g.redrivenAt && step("info", "Redriven", g.redrivenAt);
  const deliveredSince = Date.parse(g.leasedAt ?? "") >= Date.parse(g.redrivenAt ?? ""); // a waiting worker gets it at once
  // A cancelled delivery may have been running, so its error is not known to be its own.
  const failed = g.state === "waiting" || ((g.state === "ready" || dropped) && g.deliveries > 0);
  const errorHasStep = failed || g.state === "parked" || g.state === "cancelled" || dropped;
  const rejected = g.reason === "rejected" || g.deliveries === 2 ** 32 - 1; // its delivery count is a marker
  return h("ol", { class: "timeline" },
    step("muted", "Published", timeline.publishedAt),
    g.state === "delayed" ? step("future", "Becomes visible", timeline.visibleAt) : wasDelayed && step("muted", "Became visible", timeline.visibleAt),
    g.firstError && step("warn", "First error", undefined, g.firstError),
    g.deliveries > 1 && !rejected && step("warn", `${count(g.deliveries - 1)} earlier ${g.deliveries === 2 ? "delivery" : "deliveries"} not acknowledged`, undefined, errorHasStep ? undefined : g.lastError),
    deliveredSince && redriven,
    g.deliveries > 0 && step("info", `Delivered${consumer ? ` to ${consumer}` : ""}`, g.leasedAt),
    g.state === "leased" && step("future", "Lease ends", g.leasedUntil),
    failed && step("warn", "Not acknowledged", undefined, g.lastError),
    errorHasStep && !failed && g.state !== "parked" && g.lastError && step("warn", "Last error", undefined, g.lastError),
    !deliveredSince && redriven,
    (g.state === "waiting" || g.state === "ready") && step("future", g.nextAt ? "Next delivery" : "Waiting for a consumer", g.nextAt),
    g.state === "parked" && step("bad", `Dead letter: ${reasonLabel(g.reason).toLowerCase()}`, g.parkedAt, g.lastError),
    g.state === "lost" && (dropped ? step("bad", "Dead letter dropped", g.endedAt) : step("bad", "Lost", g.leasedUntil, g.reason)),
    g.state === "cancelled" && step("muted", "Cancelled", g.endedAt),
    g.state === "finished" && step("muted", "Skipped, acknowledged, cancelled or lost"),
    g.state === "acknowledged" && step("good", g.deliveries > 0 ? "Acknowledged" : "Acknowledged or skipped", g.leasedUntil));
}

const groupsShownMax = 100;

/**
 * Leads from an ID to the page of its message, in whichever topic.
 * @param {Route} route
 */
export async function findMessagePage(route) {
  try {
    /** @type {Timeline} */
    const { topic, messageId } = await get(`v1/messages/${route.args[0]}`);
    location.replace(messageLink(encodeURIComponent(topic), messageId));
    return null;
  } catch (error) {
    if (!(error instanceof ApiError) || ![400, 404].includes(error.status)) throw error;
    return [heading("Not found", { actions: findById(route) }),
      h("div", { class: "card" }, empty("No message has this ID", "Check it for a typing error. A message is also gone once it has expired or was deleted."))];
  }
}

/** @param {Route} route */
export async function messagePage(route) {
  const [topicPath = "", id = ""] = route.args;
  const path = `topics/${topicPath}/messages/${id}`;
  /** @type {[TopicDetail, Timeline]} */
  const [{ topic, may }, timeline] = await Promise.all([get(`v1/console/topics/${topicPath}`, { limit: 1 }), read(route, `v1/${path}`)]);
  const top = heading(timeline.messageId, {
    crumbs: [...crumbsOf(topic), ["Messages", `#/topics/${topicPath}/messages`]],
    actions: timeline.state === "delayed" && may.admin && delayedButtons(topic, timeline.messageId),
  });
  if (timeline.state === "gone") return [top, notice("warn", "This send was a duplicate.", `The original, ${timeline.duplicateOf}, was cancelled, removed or has expired.`)];
  const duplicate = timeline.duplicateOf &&
    notice("info", "This send was a duplicate.", `Its idempotency key was already in use. The page shows the original, ${timeline.duplicateOf}.`);
  if (timeline.replacedBy && timeline.replacedAt) {
    return [top, duplicate, notice("info", "This message was replaced.", "A later message with its debounce key took its place."),
      h("div", { class: "card" }, facts([
        ["Replaced", moment(timeline.replacedAt)],
        ["Replaced by", nameLink(timeline.replacedBy, `#/topics/${topicPath}/messages/${timeline.replacedBy}`)],
      ]))];
  }
  const data = await loadBody(path);
  const headers = Object.entries(timeline.headers ?? {});
  /** @param {GroupTimeline} g */
  const groupSection = (g) => {
    const groupPath = g.groupPath ?? encodeURIComponent(g.group);
    return h("section", { class: "group-timeline", "aria-label": `Group ${groupLabel(g.group)}` },
      h("div", { class: "bar" },
        h("div", { class: "title" }, nameLink(groupLabel(g.group), `#/topics/${topicPath}/groups/${groupPath}`), badge(tones[g.state] ?? "muted", stateLabels[g.state] ?? g.state)),
        may.admin && jobButtons({ ...topic, group: g.group, groupPath }, timeline.messageId, g.state)),
      steps(timeline, g));
  };
  return [
    top,
    duplicate,
    h("div", { class: "card" }, facts([
      ["Published", moment(timeline.publishedAt)],
      ["Expires", timeline.expiresAt ? moment(timeline.expiresAt) : "never"],
      ["Content type", timeline.contentType],
      ["Size", bytes(timeline.bytes)],
      timeline.state !== "delayed" && ["Offset", route.status.cells ? `${count(offsetInCell(timeline.offset))} in cell ${cellOf(timeline.offset)}` : count(timeline.offset)],
      timeline.deploymentId !== undefined && ["Deployment", timeline.deploymentId],
    ])),
    h("div", { class: "pair" },
      h("div", { class: "stack" },
        bodyCard(data, timeline.bytes, route.query.get("view")),
        headers.length > 0 && card("Headers", null, table([
          { title: "Name", class: "breaks", cell: ([name]) => h("code", {}, name) },
          { title: "Value", class: "wrap", cell: ([, value]) => h("code", {}, value) },
        ], headers))),
      card("Timeline", null,
        timeline.groups.length === 0 ? empty("No consumer groups", "The first receive creates its group.", receiveCommand(topic, "workers")) : timeline.groups.slice(0, groupsShownMax).map(groupSection),
        timeline.groups.length > groupsShownMax && footer(`The first ${groupsShownMax} of ${plural(timeline.groups.length, "group")}`))),
  ];
}
