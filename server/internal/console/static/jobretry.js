// The dialogs that retry a framework's failed jobs.

import { change, get } from "./api.js";
import { ask } from "./dialog.js";
import { h, patch } from "./dom.js";
import { count, plural, sentence } from "./format.js";
import { follow, forgetSearch, newSearch, progressOf } from "./jobsearch.js";
import { command, notice } from "./ui.js";

/** @typedef {{queue: string, db: number}} QueueName */

/**
 * @param {string} title
 * @param {JobRefusal} refusal
 */
export const refusalNotice = (title, refusal) =>
  h("div", { class: "notice info" }, h("strong", {}, title), h("p", {}, `${sentence(refusal.reason)} Use the framework's own command:`), command(refusal.command));

/** @param {JobSearch} search */
const refusedNotice = ({ refused, refusal }) => refusal && refusalNotice(`Tercet does not retry ${plural(refused, "job")}. The first of them:`, refusal);

/**
 * Retries batch after batch, and returns the notification.
 * @param {QueueName & {id?: string, all?: true, text?: string, cursor?: string}} selection
 * @param {HTMLElement} progress
 * @param {AbortSignal} closed
 */
async function retry(selection, progress, closed) {
  const done = newSearch();
  try {
    await follow(done, (cursor) => change("POST", "v1/job-queues/retry", { ...selection, cursor: cursor ?? selection.cursor }), () => {
      patch(progress, progressOf(done, `Retried ${count(done.retried)}. Cancel stops here.`));
      return closed.aborted;
    });
  } catch (error) {
    if (done.retried > 0 && error instanceof Error) error.message = `stopped after ${plural(done.retried, "job")}: ${error.message}`;
    throw error;
  } finally {
    forgetSearch();
  }
  const text = `${done.next ? "Stopped. " : ""}Retried ${plural(done.retried, "job")}.`;
  if (done.refusal) return notice("warn", text, `Refused ${count(done.refused)}: ${sentence(done.refusal.reason)}`);
  return done.retried === 0 && selection.id && !done.next ? notice("warn", text, "The job is no longer failed.") : text;
}

/**
 * @param {QueueName} queue
 * @param {string} id
 */
export function retryJob(queue, id) {
  const progress = h("div");
  ask({
    title: `Retry job ${id} of ${queue.queue}?`,
    content: [h("p", {}, "It returns to its queue if it is still failed."), progress],
    action: "Retry",
    submit: (_, closed) => retry({ ...queue, id }, progress, closed),
  });
}

/**
 * Counts the matches first. The retry starts where that search has started, so it takes no later failure.
 * @param {QueueName} queue
 * @param {string} text
 */
export function retryMatches(queue, text) {
  const progress = h("div");
  const found = newSearch();
  ask({
    title: `Retry the failed jobs of ${queue.queue}?`,
    content: [text && h("p", {}, "Only those with ", h("code", {}, text), " in their arguments or error."), progress],
    action: "Retry",
    plan: async (closed) => {
      await follow(found, (cursor) => get("v1/job-queues/jobs", { ...queue, state: "failed", text, limit: 0, cursor }), () => {
        patch(progress, progressOf(found));
        return closed.aborted;
      });
      patch(progress, null);
      return h("div", { class: "stack" },
        h("p", {}, h("strong", {}, `This retries ${plural(found.matched - found.refused, "job")}.`), " Those that fail from now on are left."), refusedNotice(found));
    },
    submit: (_, closed) => retry({ ...queue, all: true, text, cursor: found.start?.first }, progress, closed),
  });
}
