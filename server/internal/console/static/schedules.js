// Schedules: the list, one schedule, and the forms that change them.

import { confirmation, parseHeaders } from "./actions.js";
import { change, get } from "./api.js";
import { ask, field } from "./dialog.js";
import { h } from "./dom.js";
import { duration, relative, sentence } from "./format.js";
import { go, withQuery } from "./location.js";
import { badge, button, card, empty, facts, heading, linkButton, notice, pageSize, table } from "./ui.js";

/** @type {Record<Schedule["state"], [Tone, string]>} */
const states = { active: ["good", "Active"], paused: ["warn", "Paused"], failing: ["bad", "Failing"] };

/** @type {Record<string, string>} */
const missedLabels = { once: "One message for all", all: "One message for each", skip: "No message" };

const namePattern = "[A-Za-z0-9_\\-]{1,256}";

/**
 * Shows a due time in the schedule's time zone, so that it can be compared with the expression.
 * @param {string | undefined} at RFC 3339
 */
const dueTime = (at) => (at ? h("time", { datetime: at, title: relative(at) }, `${at.slice(0, 10)} ${at.slice(11, 16)} ${at.slice(19).replace("Z", "UTC")}`) : "–");

/** @param {Schedule} s */
const headerLines = (s) => Object.entries(s.headers ?? {}).map(([name, value]) => `${name}: ${value}`).join("\n");

/** @param {Schedule} [old] the schedule to edit */
const formButton = (old) => button(old ? "Edit" : "Create schedule", () => {
  /** @type {HTMLTextAreaElement} */
  const body = h("textarea", { name: "body", rows: 4, spellcheck: "false" }, old?.body ?? "{}");
  const shownBody = body.value;
  ask({
    title: old ? `Edit schedule ${old.name}` : "Create a schedule",
    content: [
      h("div", { class: "fields" },
        !old && field("Name", h("input", { name: "name", required: true, pattern: namePattern })),
        field("Topic", h("input", { name: "topic", required: true, pattern: namePattern, value: old?.topic ?? "" }))),
      h("div", { class: "fields" },
        field("Cron expression", h("input", { name: "cron", required: true, placeholder: "0 9 * * MON", value: old?.cron ?? "" }), "Minute, hour, day of month, month, day of week."),
        field("Time zone", h("input", { name: "timezone", required: true, value: old?.timezone ?? "UTC" }), "Such as Europe/Berlin.")),
      field("Body", body),
      h("div", { class: "fields" },
        field("Content type", h("input", { name: "type", placeholder: "JSON or text, by the body", value: old?.contentType ?? "" })),
        field("Missed ticks", h("select", { name: "missed" },
          Object.entries(missedLabels).map(([value, label]) => h("option", { value, selected: value === old?.missed }, label))))),
      field("Headers", h("textarea", { name: "headers", rows: 2, placeholder: "Name: value", spellcheck: "false" }, old ? headerLines(old) : "")),
    ],
    action: old ? "Save" : "Create",
    submit: async (value) => {
      const name = old?.name ?? value("name");
      /** @type {ScheduleSpec} */
      const spec = {
        topic: value("topic"), cron: value("cron"), timezone: value("timezone").trim(), missed: value("missed"), contentType: value("type"),
        // A text area changes line ends, so an untouched body is sent as it was stored.
        body: old && body.value === shownBody ? old.body : body.value,
        headers: old && value("headers") === headerLines(old) ? old.headers : parseHeaders(value("headers")),
        messageKey: old?.messageKey, deploymentId: old?.deploymentId, retentionSeconds: old?.retentionSeconds, source: old?.source,
      };
      if (!old) {
        /** @type {Schedule} */
        const trial = await change("PUT", `v1/schedules/${name}?dryRun=true`, spec);
        if (trial.change !== "created") throw new Error(`a schedule named ${name} already exists`);
      }
      /** @type {Schedule} */
      const saved = await change("PUT", `v1/schedules/${name}`, spec);
      go(`#/schedules/${name}`);
      return [`${old ? "Saved" : "Created"} schedule ${name}.`, ...(saved.warnings ?? []).map(sentence)].join(" ");
    },
  });
}, old ? undefined : "primary");

/** @param {Schedule} s */
const runButton = (s) => button("Run now", () => ask({
  title: `Run schedule ${s.name}?`,
  content: h("p", {}, `This publishes one extra message to ${s.topic}. The next times do not change.`),
  action: "Run",
  submit: async () => {
    /** @type {{topic: string, messageId: string}} */
    const { topic, messageId } = await change("POST", `v1/schedules/${s.name}/run`);
    return ["Message published. ", h("a", { href: `#/topics/${topic}/messages/${encodeURIComponent(messageId)}` }, "Follow it")];
  },
}));

/** @param {Schedule} s */
function pauseButton(s) {
  const [label, verb, effect] = s.paused
    ? ["Resume", "resume", "The schedule continues with its next tick."]
    : ["Pause", "pause", "Ticks during the pause get no message, not even later."];
  return button(label, () => ask({
    title: `${label} schedule ${s.name}?`,
    content: h("p", {}, effect),
    action: label,
    submit: async () => {
      await change("POST", `v1/schedules/${s.name}/${verb}`);
      return `${label}d schedule ${s.name}.`;
    },
  }));
}

/** @param {Schedule} s */
const deleteButton = (s) => button("Delete", () => ask({
  title: `Delete schedule ${s.name}?`,
  content: h("p", {}, "The messages that it has published stay in the topic."),
  action: "Delete schedule",
  danger: true,
  typeToConfirm: confirmation(s.name),
  submit: async () => {
    await change("DELETE", `v1/schedules/${s.name}`);
    go("#/schedules");
    return `Deleted schedule ${s.name}.`;
  },
}), "danger");

const noLeader = () => h("div", { class: "card" }, empty("This node has no leader", "Only the leader runs schedules. It catches up on missed ticks once there is one."));

/** @param {Route} route */
export async function schedulesPage(route) {
  const top = heading("Schedules", { note: "Messages that are published at the times of a cron expression.", actions: route.status.publish && formButton() });
  if (!route.status.serving) return [top, noLeader()];
  const after = route.query.get("after");
  /** @type {{schedules: Schedule[], next?: string}} */
  const { schedules, next } = await get("v1/schedules", { after, limit: pageSize });
  if (schedules.length === 0 && !after) {
    return [top, h("div", { class: "card" }, empty("No schedules", "A schedule publishes one message for each tick.",
      "tercet schedule create weekly-report --topic reports --cron '0 9 * * MON' --timezone Europe/Berlin"))];
  }
  return [
    top,
    h("div", { class: "card" }, table([
      { title: "Name", class: "wrap", cell: (s) => h("a", { href: `#/schedules/${s.name}` }, s.name) },
      { title: "State", cell: (s) => badge(...states[s.state]) },
      { title: "Topic", class: "wrap wide", cell: (s) => s.topic },
      { title: "Cron expression", class: "wrap wide", cell: (s) => h("code", {}, s.cron) },
      { title: "Time zone", class: "wide", cell: (s) => s.timezone },
      { title: "Next", class: "num folds", cell: (s) => dueTime(s.next[0]) },
    ], schedules)),
    Boolean(after || next) && h("div", { class: "actions" }, linkButton("First", after !== null && withQuery({ after: null })), linkButton("Next", next ? withQuery({ after: next }) : false)),
  ];
}

/** @param {Route} route */
export async function schedulePage(route) {
  /** @type {[string, string][]} */
  const crumbs = [["Schedules", "#/schedules"]];
  if (!route.status.serving) return [heading("Schedule", { crumbs }), noLeader()];
  /** @type {Schedule} */
  const s = await get(`v1/schedules/${route.args[0]}`);
  const created = await get(`v1/console/topics/${s.topic}`, { limit: 1 }).then(() => true, (error) => error.status !== 404);
  const admin = s.body !== undefined; // only the admin scope for the topic sees the body
  return [
    heading(s.name, { crumbs, badge: badge(...states[s.state]), actions: admin && [runButton(s), pauseButton(s), formButton(s), deleteButton(s)] }),
    s.error !== undefined && notice("bad", "The schedule cannot publish, and keeps trying.", sentence(s.error)),
    card("Definition", null, facts([
      ["Topic", created ? h("a", { href: `#/topics/${s.topic}` }, s.topic) : `${s.topic} (created by the first tick)`],
      ["Cron expression", h("code", {}, s.cron)],
      ["Time zone", s.timezone],
      ["Missed ticks", missedLabels[s.missed] ?? s.missed],
      ["Last tick", dueTime(s.lastDue)],
      s.source !== undefined && ["Manifest", s.source],
    ])),
    s.next.length > 0 && card("Next times", null, facts(s.next.map((at, i) => [["First", "Second", "Third"][i] ?? "", dueTime(at)]))),
    card("Message", null,
      facts([
        ["Content type", s.contentType],
        ["Retention", s.retentionSeconds ? duration(s.retentionSeconds) : "The topic's default"],
        s.messageKey !== undefined && ["Key", s.messageKey],
        s.deploymentId !== undefined && ["Deployment", s.deploymentId],
      ]),
      s.headers !== undefined && h("pre", { class: "body" }, headerLines(s)),
      admin && h("pre", { class: "body" }, s.body)),
  ];
}
