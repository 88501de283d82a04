// The queues that job frameworks keep in Valkey keys.

import { read } from "./api.js";
import { h } from "./dom.js";
import { figure, nameLink } from "./figures.js";
import { count, duration, plural, sentence } from "./format.js";
import { queueLink } from "./location.js";
import { badge, card, empty, footer, globOf, heading, muted, notice, pageSize, search, table, tiles } from "./ui.js";

/** @type {Record<string, string>} */
const frameworks = { bullmq: "BullMQ", bull: "Bull", sidekiq: "Sidekiq", celery: "Celery", rq: "RQ", resque: "Resque", asynq: "Asynq" };

const overviewRows = 6;
/** How long the overview waits for the queues, which may be in a cell that is down. */
const overviewPatienceMs = 3000;

const unknown = () => h("span", { class: "muted", title: "The keys do not tell" }, "?");

/**
 * A queue has a name only for an admin, who may also see its jobs.
 * @param {JobQueue} q
 * @param {"waiting" | "running" | "delayed" | "failed"} state
 */
function jobs(q, state) {
  const n = q[state];
  if (n === undefined) return unknown();
  return n === 0 ? figure(n) : h(q.name ? "a" : "span", { class: state === "failed" && "bad", href: q.name && queueLink(q.name, q.db, state) }, count(n));
}

/** @param {JobQueue} q */
function oldest({ oldestSeconds, oldestIsMinimum, waiting, overdue }) {
  if (oldestSeconds === undefined) return unknown();
  return waiting === 0 && !overdue ? muted("–") : `${oldestIsMinimum ? "≥ " : ""}${duration(oldestSeconds)}`;
}

/** @type {Column<JobQueue>[]} */
const columns = [
  { title: "Queue", class: "subject", cell: ({ name, db }) => (name ? nameLink(name, queueLink(name, db)) : muted("hidden")) },
  { title: "Framework", cell: (q) => [frameworks[q.framework] ?? q.framework, " ", q.paused && badge("muted", "Paused")] },
  { title: "Database", class: "num wide", cell: (q) => String(q.db) },
  { title: "Waiting", class: "num", cell: (q) => jobs(q, "waiting") },
  { title: "Running", class: "num wide", cell: (q) => jobs(q, "running") },
  { title: "Delayed", class: "num wide", cell: (q) => jobs(q, "delayed") },
  { title: "Failed", class: "num", cell: (q) => jobs(q, "failed") },
  { title: "Oldest", class: "num wide", cell: oldest },
];

/** @param {JobQueues} list */
const totalTiles = ({ totals }) => tiles([
  { label: "Jobs waiting", value: count(totals.waiting), help: "Ready for a worker, also in paused queues" },
  { label: "Jobs running", value: count(totals.running) },
  { label: "Jobs delayed", value: count(totals.delayed), help: "Scheduled, or waiting for a retry" },
  { label: "Jobs failed", value: count(totals.failed), tone: totals.failed > 0 && "bad", help: "Kept after their last attempt" },
]);

/** @param {JobQueues} list */
const partialNotice = ({ partial }) =>
  partial && notice("info", "Job queues may be missing.", "The node is still searching its keys, or has too many queues.");

/**
 * @param {JobQueues} list
 * @param {Child} aside
 */
function queuesCard({ queues, total, namesHidden }, aside) {
  const incomplete = queues.filter((q) => [q.waiting, q.running, q.delayed, q.failed, q.oldestSeconds].includes(undefined));
  const notes = [
    total > queues.length && `The first ${queues.length} of ${count(total)}.`,
    namesHidden && "The names need a token with the scope admin.",
    incomplete.length > 0 && "A ? is a number that cannot be read from the framework's keys.",
    incomplete.some((q) => q.framework === "celery") && "Celery does not record which of a queue's tasks are running or have failed.",
  ];
  return card("Job queues", aside, total === 0
    ? empty("No job queues found", "The queues of BullMQ, Bull, Sidekiq, Celery, RQ, Resque and Asynq appear here by themselves.")
    : [table(columns, queues), notes.some(Boolean) && footer(notes.filter(Boolean).join(" "))]);
}

/**
 * The job queues' part of the overview, or false if there are none.
 * @param {Route} route
 * @returns {Promise<Child>}
 */
export async function jobsSummary(route) {
  if (!route.status.cluster) return false;
  try {
    /** @type {JobQueues | undefined} */
    const list = await Promise.race([read(route, "v1/job-queues", { limit: overviewRows }), new Promise((resolve) => setTimeout(resolve, overviewPatienceMs))]);
    if (!list) return notice("warn", "The job queues have not been counted in time.");
    if (list.total === 0) return partialNotice(list);
    return [totalTiles(list), partialNotice(list), queuesCard(list, h("a", { href: "#/jobs" }, "All job queues"))];
  } catch (error) {
    return notice("warn", "The job queues cannot be read.", sentence(error instanceof Error ? error.message : ""));
  }
}

/** @param {Route} route */
export async function jobsPage(route) {
  const text = (route.status.admin && route.query.get("search")) || "";
  /** @type {JobQueues} */
  const list = await read(route, "v1/job-queues", { limit: pageSize, match: globOf(text) });
  return [
    heading("Job queues", { note: `${plural(list.total, "queue")}, those with the oldest waiting job first` }),
    totalTiles(list),
    h("div", { class: "stack" }, partialNotice(list)),
    queuesCard(list, route.status.admin && search("Search queues, or a glob with *")),
  ];
}
