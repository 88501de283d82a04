// The charts of rates, backlog, age and Valkey commands. The server draws them; this module adds the readout under the pointer.

import { get } from "./api.js";
import { byId, h, patch } from "./dom.js";
import { count, duration, rate, time } from "./format.js";
import { withQuery } from "./location.js";
import { tabs } from "./ui.js";

const sampleIntervalMs = 5000;
/** These match .charts in style.css. */
const layout = { threeColumnsFrom: 840, gap: 12, padding: 34 };

// The only markup that the console parses. It holds numbers and fixed class names, and no text of a user.
const policy = window.trustedTypes?.createPolicy("chart", { createHTML: (svg) => svg });

/** @typedef {Omit<Point, "at">} Reading */
/**
 * @template R
 * @typedef {{name: string, title: string, lines: {label: string, class: string, text: (r: R) => string}[]}} Spec
 */
/** @type {Spec<Reading>[]} */
const specs = [
  { name: "rates", title: "Publish and ack rate", lines: [
    { label: "Published", class: "published", text: (r) => rate(r.publishRate) },
    { label: "Acknowledged", class: "acked", text: (r) => rate(r.ackRate) },
  ] },
  { name: "backlog", title: "Backlog", lines: [{ label: "Backlog", class: "backlog", text: (r) => count(r.backlog) }] },
  { name: "oldest", title: "Oldest age", lines: [{ label: "Oldest unacknowledged", class: "oldest", text: (r) => duration(r.oldestSeconds) }] },
];

/** @type {Spec<Pick<Point, "commandRate">>} */
const commandsSpec = { name: "commands", title: "Commands per second", lines: [{ label: "Commands", class: "commands", text: (r) => rate(r.commandRate ?? 0) }] };

/** @type {{key: string, at: number, series: Series} | undefined} */
let cached;

/**
 * @param {Route} route
 * @param {string} path
 * @param {number} span how many of the three columns a chart takes
 * @returns {Promise<Series>}
 */
async function load(route, path, span) {
  const available = byId("main").clientWidth;
  const column = available >= layout.threeColumnsFrom ? (span * (available + layout.gap)) / 3 - layout.gap : available;
  const width = Math.min(Math.max(Math.round(column - layout.padding), 120), 4000);
  const query = { width, seconds: route.query.get("range"), utcOffsetMinutes: -new Date().getTimezoneOffset() };
  const key = JSON.stringify([path, query, route.status.token]);
  if (cached?.key !== key || Date.now() - cached.at >= sampleIntervalMs - 1500) cached = { key, at: Date.now(), series: await get(path, query) };
  return cached.series;
}

/**
 * Loads the history of the cluster, a topic or a group.
 * @param {Route} route
 * @param {string} [topicPath]
 * @param {string} [groupPath]
 */
export const loadSeries = (route, topicPath = "", groupPath = "") => load(route, `v1/console/history?topic=${topicPath}&group=${groupPath}`, 1);

/** @param {Route} route */
export const loadCommandSeries = (route) => load(route, "v1/console/valkey/history", 2);

/**
 * @param {Spec<Point>} spec
 * @param {Series} series
 */
function plot(spec, series) {
  const chart = series.charts[spec.name];
  if (!chart) return h("div", { class: "plot waiting" }, "Collecting the first samples…");
  const svg = new DOMParser().parseFromString(policy?.createHTML(chart.svg) ?? chart.svg, "image/svg+xml").documentElement;
  const width = Number(svg.getAttribute("viewBox")?.split(" ")[2]);
  svg.setAttribute("role", "img");
  svg.setAttribute("aria-label", `${spec.title} over the last ${duration((series.to - series.from) / 1000)}`);
  /** @param {Event} event */
  const onpointermove = (event) => {
    const area = event.currentTarget;
    if (!(event instanceof PointerEvent) || !(area instanceof Element) || !area.lastElementChild) return;
    const box = area.getBoundingClientRect();
    const msPerUnit = (series.to - series.from) / (chart.right - chart.left);
    const at = series.from + (((event.clientX - box.left) / box.width) * width - chart.left) * msPerUnit;
    const point = series.points.reduce((best, p) => (Math.abs(p.at - at) < Math.abs(best.at - at) ? p : best));
    const x = (chart.left + (point.at - series.from) / msPerUnit) / width;
    patch(area.lastElementChild, h("div", { class: x > 0.5 ? "cursor flipped" : "cursor", style: `left:${x * 100}%` },
      h("div", {}, h("small", {}, time(point.at)), spec.lines.map((line) => h("span", { class: `key ${line.class}` }, line.text(point))))));
  };
  return h("div", { class: "plot", onpointermove }, svg, h("div", { "data-keep": true }));
}

/**
 * @template R
 * @param {Spec<R> & Spec<Point>} spec
 * @param {Series} series
 * @param {R} now
 */
const figure = (spec, series, now) => h("figure", { class: "card" },
  h("figcaption", {}, spec.lines.map((line) => h("div", {}, h("span", { class: `key ${line.class}` }, line.label), h("strong", {}, line.text(now))))),
  plot(spec, series));

/**
 * @param {Series} series
 * @param {Child} content
 */
function trafficSection(series, content) {
  const ranges = [300, 900, 3600].map((seconds) => ({ label: duration(seconds), href: withQuery({ range: seconds }), current: series.to - series.from === seconds * 1000 }));
  return h("section", { "aria-label": "Traffic" }, h("div", { class: "bar" }, h("h2", {}, "Traffic"), tabs("Time range", ranges)), content);
}

/**
 * @param {Series} series
 * @param {Figures} now
 */
export function charts(series, now) {
  const reading = { ...now, backlog: now.ready + now.inflight + now.retrying };
  return trafficSection(series, h("div", { class: "charts" }, specs.map((spec) => figure(spec, series, reading))));
}

/**
 * @param {Series} series
 * @param {ValkeyTraffic} now
 * @param {Child} beside takes the third column
 */
export const commandChart = (series, now, beside) =>
  trafficSection(series, h("div", { class: "charts traffic" }, figure(commandsSpec, series, now), beside));
