// The jobs of a framework's queue, and one of them.

import { h } from "./dom.js";
import { count, plural, sentence } from "./format.js";
import { refusalNotice, retryJob, retryMatches } from "./jobretry.js";
import { forgetSearch, progressOf, searchOfView } from "./jobsearch.js";
import { go, queueLink, refresh, withQuery } from "./location.js";
import { bodyCard } from "./message.js";
import { badge, button, card, empty, errorNotice, facts, footer, heading, linkButton, moment, muted, notice, pageSize, table, tabs } from "./ui.js";

/** @type {Record<string, {label: string, tone: Tone, time: "failedAt" | "startedAt" | "dueAt" | "createdAt"}>} */
const states = {
  failed: { label: "Failed", tone: "bad", time: "failedAt" },
  running: { label: "Running", tone: "info", time: "startedAt" },
  delayed: { label: "Delayed", tone: "muted", time: "dueAt" },
  waiting: { label: "Waiting", tone: "info", time: "createdAt" },
};

/** @param {FrameworkJob} job */
const stateBadge = ({ state }) => badge(states[state]?.tone ?? "muted", states[state]?.label ?? state);

/** @param {Route} route */
const queueOf = ({ query }) => ({ queue: query.get("queue") ?? "", db: Number(query.get("db")) });

/**
 * @param {ReturnType<typeof queueOf>} queue
 * @param {string} id
 */
const jobLink = ({ queue, db }, id) => `#/jobs/job?${new URLSearchParams({ queue, db: String(db), id })}`;

/** @param {string} link */
function searchAt(link) {
  forgetSearch();
  go(link);
}

const refreshButton = () => button("Refresh", () => {
  forgetSearch();
  refresh();
});

/**
 * A form with one field.
 * @param {string} label
 * @param {string} value
 * @param {(value: string) => string} linkOf
 * @param {...Child} buttons
 */
function searchForm(label, value, linkOf, ...buttons) {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (event.target instanceof HTMLFormElement) searchAt(linkOf(String(new FormData(event.target).get("value"))));
  };
  return h("form", { class: "actions filters", role: "search", "aria-label": label, onsubmit },
    h("input", { type: "search", name: "value", placeholder: label, "aria-label": label, autocomplete: "off", required: buttons.length === 0, value }), buttons);
}

/** @param {ReturnType<typeof queueOf>} queue */
const findById = (queue) => searchForm("Find by job ID", "", (id) => jobLink(queue, id.trim()));

/** @param {JobSearch} search */
const unreadableNote = ({ unreadable }) => (unreadable > 0 ? `Skipped ${count(unreadable)} that are too large, or not in the framework's format.` : "");

/** @param {Route} route */
export async function queueJobsPage(route) {
  const queue = queueOf(route);
  const [state, text] = [route.query.get("state") ?? "", route.query.get("text") ?? ""];
  const search = await searchOfView(route, { ...queue, db: String(queue.db), state, text }, pageSize);
  /** @type {Column<FrameworkJob>[]} */
  const columns = [
    { title: "Job", class: "subject", cell: (j) => [h("a", { class: "name", title: j.id, href: jobLink(queue, j.id) }, j.id), j.name && h("span", { class: "name muted" }, j.name)] },
    { title: "State", class: state ? "wide" : undefined, cell: stateBadge },
    { title: "Attempts", class: "num wide", cell: (j) => (j.attempts === undefined ? muted("–") : count(j.attempts)) },
    { title: "Time", class: "wide", cell: (j) => {
      const at = j[states[j.state]?.time ?? "createdAt"];
      return at ? moment(at) : muted("–");
    } },
    { title: "Error and arguments", class: "grow", cell: (j) => [j.error && h("span", { class: "preview bad", title: j.error }, j.error), h("code", { class: "preview" }, j.arguments)] },
  ];
  const none = !search.running && !search.error && empty(text ? "No job matches" : state ? "No jobs in this state" : "No jobs", sentence(search.start?.note ?? ""));
  return [
    heading(queue.queue, {
      crumbs: [["Job queues", "#/jobs"]],
      note: `Database ${queue.db}`,
      actions: [refreshButton(), state === "failed" && search.jobs.length > 0 && button(text ? "Retry all that match" : "Retry all", () => retryMatches(queue, text))],
    }),
    h("div", { class: "bar" }, tabs("State", [["", "All"], ...Object.entries(states).map(([name, { label }]) => [name, label])]
      .map(([value = "", label = ""]) => ({ label, href: withQuery({ state: value, cursor: null }), current: value === state })))),
    searchForm("Text in the arguments or error (case-sensitive)", text, (value) => withQuery({ text: value, cursor: null }),
      h("button", { type: "submit" }, "Search"), text && linkButton("Clear", withQuery({ text: null, cursor: null }))),
    h("div", { class: "stack" }, search.error !== undefined && errorNotice(search.error)),
    card(states[state]?.label ?? "All jobs", findById(queue),
      search.jobs.length > 0 ? table(columns, search.jobs) : none,
      search.running ? h("div", { class: "padded" }, progressOf(search)) : footer(`${text ? `Searched ${plural(search.examined, "job")}. ` : ""}${unreadableNote(search)}`,
        linkButton("First", route.query.has("cursor") && withQuery({ cursor: null }), "small"),
        linkButton("Next", search.next !== undefined && withQuery({ cursor: search.next }), "small"))),
  ];
}

/** @param {Route} route */
export async function queueJobPage(route) {
  const queue = queueOf(route);
  const id = route.query.get("id") ?? "";
  const search = id ? await searchOfView(route, { ...queue, db: String(queue.db), id }, 1) : undefined;
  const job = search?.jobs[0];
  const top = heading(`Job ${id}`, {
    crumbs: [["Job queues", "#/jobs"], [queue.queue, queueLink(queue.queue, queue.db)]],
    badge: job && stateBadge(job),
    actions: [refreshButton(), job?.state === "failed" && !job.refusal && button("Retry", () => retryJob(queue, id), "primary")],
  });
  if (search?.running) return [top, h("div", { class: "card padded" }, progressOf(search))];
  if (search?.error) return [top, errorNotice(search.error)];
  if (!job) {
    return [top, card("Not found", findById(queue), empty("No failed, running, delayed or waiting job has this ID",
      `A job that has completed is not shown. ${sentence(search?.start?.note ?? "")} ${search ? unreadableNote(search) : ""}`))];
  }
  const data = new TextEncoder().encode(job.arguments);
  /** @type {(label: string, at?: string) => [string, Child] | false} */
  const time = (label, at) => at !== undefined && [label, moment(at)];
  /** @type {(title: string, text?: string) => Child} */
  const textCard = (title, text) => text && card(title, null, h("pre", { class: "body", tabindex: 0 }, text));
  return [
    top,
    h("div", { class: "stack" },
      job.refusal && refusalNotice("Tercet does not retry this job.", job.refusal),
      job.truncated && notice("info", "A text is cut short at 256 KiB.")),
    h("div", { class: "card" }, facts([
      job.name !== undefined && ["Name", job.name],
      job.attempts !== undefined && ["Failed attempts", count(job.attempts)],
      time("Created", job.createdAt), time("Started", job.startedAt), time("Failed", job.failedAt), time("Due", job.dueAt),
    ])),
    textCard(job.state === "failed" ? "Error" : "Last error", job.error),
    data.length > 0 && bodyCard(data, data.length, route.query.get("view"), "Arguments"),
    textCard("Stack trace", job.stack),
  ];
}
