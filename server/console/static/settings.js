// Shows and edits the settings of a topic or a group.

import { describe } from "./actions.js";
import { change, pathOf } from "./api.js";
import { ask, field, select } from "./dialog.js";
import { h } from "./dom.js";
import { bytes, count, duration } from "./format.js";
import { button, card, facts, muted } from "./ui.js";

/**
 * Each setting's label and the meaning of zero or empty. A setting that is missing here is shown under its API name.
 * @type {Record<string, [label: string, unset?: string]>}
 */
const known = {
  retentionDefaultSeconds: ["Default retention", "1 day"],
  retentionMaxSeconds: ["Maximum retention", "7 days"],
  messageBytesMax: ["Maximum message size", "100 MiB"],
  depthMax: ["Maximum depth", "no limit"],
  dropAcknowledged: ["Drop when acknowledged"],
  maxDeliveries: ["Maximum deliveries", "no limit"],
  park: ["Keep dead letters"],
  parkedRetentionSeconds: ["Dead-letter retention", "the message's retention"],
  initialDelaySeconds: ["Initial delay", "none"],
  maxConcurrency: ["Maximum in flight", "no limit"],
  ordered: ["In order per key"],
  fair: ["Keys take turns"],
  keyConcurrency: ["Maximum in flight per key", "no limit"],
  pendingSeconds: ["Valkey lease", "no timeout"],
  deploymentId: ["Deployment", "all"],
  excludeDeployments: ["Excluded deployments", "none"],
};

/** @param {string} name */
const labelOf = (name) => known[name]?.[0] ?? name;

/** @param {unknown} value */
const textOf = (value) => (Array.isArray(value) ? value.join(", ") : String(value));

/**
 * @param {string} name
 * @param {unknown} value
 */
function display(name, value) {
  if (typeof value === "boolean") return value ? "yes" : muted("no");
  if (value === 0 || textOf(value) === "") return muted(known[name]?.[1] ?? "not set");
  if (typeof value !== "number") return textOf(value);
  if (name.endsWith("Seconds")) return duration(value);
  return name.includes("Bytes") ? bytes(value) : count(value);
}

/**
 * @param {string} name
 * @param {unknown} value
 */
function editor(name, value) {
  if (typeof value === "boolean") {
    const control = select(name, [["false", "no"], ["true", "yes"]]);
    control.value = String(value);
    return field(labelOf(name), control);
  }
  const numeric = typeof value === "number";
  const unit = name.endsWith("Seconds") ? "Seconds. " : name.includes("Bytes") ? "Bytes. " : Array.isArray(value) ? "Comma-separated. " : "";
  const control = h("input", { name, value: textOf(value), ...(numeric ? { type: "number", min: 0, step: "any", required: true } : {}) });
  return field(labelOf(name), control, `${unit}${numeric ? "0" : "Empty"} means ${known[name]?.[1] ?? "not set"}`);
}

/**
 * Parses a field as the type of its previous value.
 * @param {string} text
 * @param {unknown} previous
 */
function parse(text, previous) {
  if (typeof previous === "boolean") return text === "true";
  if (typeof previous === "number") return Number(text);
  return Array.isArray(previous) ? text.split(/[\s,]+/).filter(Boolean) : text.trim();
}

/**
 * @param {Row} row
 * @param {Settings} settings
 * @param {boolean} editable
 */
export function settingsCard(row, settings, editable) {
  const entries = Object.entries(settings).filter(([name, value]) => name !== "paused" && (typeof value !== "object" || Array.isArray(value)));
  const edit = () => ask({
    title: `Settings of ${describe(row)}`,
    content: h("div", { class: "fields" }, entries.map(([name, value]) => editor(name, value))),
    action: "Save",
    submit: async (value) => {
      // Only what was edited is sent, so another operator's change to a different setting is kept.
      const edited = entries.filter(([name, previous]) => value(name) !== textOf(previous));
      await change("PATCH", `v1/${pathOf(row)}`, Object.fromEntries(edited.map(([name, previous]) => [name, parse(value(name), previous)])));
      return "Settings saved.";
    },
  });
  return card("Settings", editable && button("Edit", edit, "small"), facts(entries.map(([name, value]) => [labelOf(name), display(name, value)])));
}

/**
 * Shows what a group's push subscriptions ask for, which takes precedence over its own settings.
 * @param {Settings} settings
 */
export function overridesCard(settings) {
  const entries = Object.entries(settings).filter(([, value]) => Boolean(value) && textOf(value) !== "");
  return entries.length > 0 && card("Overridden by subscriptions", null, facts(entries.map(([name, value]) => [labelOf(name), display(name, value)])));
}
