// Follows the steps of a search among a framework's jobs.

import { read } from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { refresh } from "./location.js";

const redrawMs = 400;

/** @returns {JobSearch} */
export const newSearch = () => ({ jobs: [], examined: 0, unreadable: 0, matched: 0, retried: 0, refused: 0, total: 0, running: true });

/**
 * Adds step after step to a search, until it ends or `enough` returns true.
 * @param {JobSearch} search
 * @param {(cursor: string | undefined) => Promise<JobPage>} step
 * @param {() => boolean} enough
 */
export async function follow(search, step, enough) {
  try {
    do {
      const page = await step(search.next);
      search.start ??= page;
      search.total = search.start.total;
      search.jobs.push(...page.jobs ?? []);
      for (const name of /** @type {const} */ (["examined", "unreadable", "matched", "retried", "refused"])) search[name] += page[name] ?? 0;
      search.refusal ??= page.refusal;
      search.next = page.next;
    } while (search.next && !enough());
  } finally {
    search.running = false;
  }
}

/**
 * @param {JobSearch} search
 * @param {string} [more] a further sentence
 */
export const progressOf = ({ examined, total }, more = "") => h("div", { class: "progress", role: "status" },
  h("progress", { max: Math.max(total, 1), value: examined, "aria-label": "Progress" }),
  h("small", {}, `Examined ${count(examined)} of ${count(Math.max(total, examined))} jobs. ${more}`));

/** @type {{search: JobSearch, ended: Promise<void>} | undefined} the search of the current view, which outlasts its redraws */
let current;

/** Ends the view's search, so that the next redraw starts another. */
export const forgetSearch = () => (current = undefined);

addEventListener("hashchange", forgetSearch);

/**
 * Returns the view's search for some jobs once it has ended or run for a moment. The view is redrawn while it goes on.
 * If a later step fails, the search has the error beside what it has found.
 * @param {Route} route
 * @param {Record<string, string | null>} query
 * @param {number} wanted
 */
export async function searchOfView(route, query, wanted) {
  if (!current) {
    const search = newSearch();
    /** @param {string | undefined} cursor */
    const step = (cursor) => read(route, "v1/job-queues/jobs", { ...query, cursor: cursor ?? route.query.get("cursor"), limit: wanted - search.jobs.length });
    current = { search, ended: follow(search, step, () => search.jobs.length >= wanted || current?.search !== search) };
  }
  const { search, ended } = current;
  try {
    await Promise.race([ended, new Promise((resolve) => setTimeout(resolve, redrawMs))]);
  } catch (error) {
    search.error = error;
    if (!search.start) {
      if (current?.search === search) forgetSearch();
      throw error;
    }
  }
  if (search.running && current?.search === search) setTimeout(refresh);
  return search;
}
