// Push subscriptions: each endpoint's state, and why it is not delivering.

import { get } from "./api.js";
import { deploymentsCard, shareOf } from "./deployments.js";
import { h } from "./dom.js";
import { backlog, columns } from "./figures.js";
import { count, duration, groupLabel, plural, relative, sentence } from "./format.js";
import { withQuery } from "./location.js";
import { badge, empty, facts, footer, heading, linkButton, moment, notice, table } from "./ui.js";

const limit = 25;
const groupsShownMax = 5;

/**
 * @param {Subscription} s
 * @param {Row[]} groups the groups that it feeds
 * @returns {[tone: Tone, label: string, why: string]}
 */
function diagnose(s, groups) {
  const { state } = s;
  /** @param {(g: Row) => number} of */
  const sum = (of) => groups.reduce((total, g) => total + of(g), 0);
  const paused = groups.filter((g) => g.state === "paused");
  if (s.paused) return ["warn", "Paused", "The subscription is paused. Create it again without --paused to resume."];
  if (!state) return ["bad", "Unknown", "The leader pushes messages, and this node cannot reach it."];
  if (state.state === "failing") {
    if (state.breaker === "closed") return ["bad", "Failing", `The endpoint keeps failing: ${count(state.recentFailed ?? 0)} of its last ${plural(state.recentRequests ?? 0, "request")} failed.`];
    const since = state.openSince ? ` ${relative(state.openSince)}` : "";
    return ["bad", "Failing", `The endpoint keeps failing, so the circuit breaker opened${since}. Next probe: ${state.nextProbe ? relative(state.nextProbe) : "now"}.`];
  }
  if (state.state === "blocked") return ["bad", "Blocked", sentence(state.blockedReason ?? "a limit stops it")];
  if (state.state === "throttled") return ["warn", "Throttled", "The endpoint asked for a pause with Retry-After. Pushes resume when it ends."];
  if (state.topics === 0) return ["muted", "No topic", `No topic matches ${s.topic} yet.`];
  if (paused[0]) {
    const which = paused[0].paused ? `Group ${groupLabel(paused[0].group)} of topic ${paused[0].topic}` : `Topic ${paused[0].topic}`;
    return ["warn", "Paused", `${which} is paused${paused.length > 1 ? `, and ${count(paused.length - 1)} more` : ""}.`];
  }
  if (state.stalled > 0) return ["warn", "Slow", `The endpoint has not responded to ${plural(state.stalled, "request")} within the lease.`];
  if (sum((g) => g.ready) > 0 && state.inflight >= state.limit) return ["info", "At its limit", `All ${plural(state.limit, "allowed request")} are in flight. Messages wait for a response.`];
  if (state.succeeded > 0 && sum((g) => g.inflight) > state.inflight && sum((g) => g.ackRate) === 0) {
    return ["warn", "Not acknowledging", "The endpoint responds with 2xx but has not acknowledged the messages. They are pushed again when their leases end."];
  }
  if (groups.some((g) => g.rateLimited)) return ["info", "Rate limited", "Messages wait for the group's delivery rate limit."];
  if (sum((g) => g.retrying) > 0) return ["warn", "Retrying", `${plural(sum((g) => g.retrying), "message")} failed and will be pushed again after the retry delay.`];
  const pushedLately = Date.now() - Date.parse(state.lastPushAt ?? "") < 20_000; // the rate is that of all deployments
  if (state.inflight > 0 || (pushedLately && sum((g) => g.ackRate) > 0)) {
    const dead = sum((g) => g.dead);
    return dead > 0 ? ["warn", "Delivering", `It has ${plural(dead, "dead letter")}.`] : ["good", "Delivering", ""];
  }
  if (sum((g) => g.ready) > 0) {
    const delay = groups.find((g) => g.ready > 0 && g.initialDelaySeconds)?.initialDelaySeconds;
    if (delay) return ["info", "Waiting", `Messages wait for the initial delay of ${duration(delay)}.`];
    return ["info", "Waiting", "The group has ready messages and no push is in flight."];
  }
  if (sum((g) => g.dead) > 0) return ["warn", "Dead letters", `Nothing is ready, and it has ${plural(sum((g) => g.dead), "dead letter")}.`];
  return ["muted", "Idle", sum((g) => g.delayed) > 0 ? "The topic has only delayed messages." : "There is nothing to deliver."];
}

/**
 * @param {Subscription} s
 * @param {Row[]} all
 * @param {Deployment[] | undefined} deployments
 */
function subscriptionCard(s, all, deployments) {
  const groups = all.filter((g) => g.group === s.consumerGroup && (s.topic.endsWith("*") ? g.topic.startsWith(s.topic.slice(0, -1)) : g.topic === s.topic))
    .map((g) => (deployments ? shareOf(s, g, deployments) : g));
  const [tone, label, why] = diagnose(s, groups);
  const { state } = s;
  const errors = state?.recentErrors ?? (state?.lastError && state.lastErrorAt ? [{ error: state.lastError, at: state.lastErrorAt, count: 0 }] : []);
  const name = `${s.topic} / ${groupLabel(s.consumerGroup)}${s.deploymentId ? ` · ${s.deploymentId}` : ""}`;
  return h("section", { class: "card", "aria-label": name },
    h("header", {}, h("div", {}, h("h2", {}, name), h("code", { class: "muted" }, s.url)), badge(tone, label)),
    why && h("div", { class: "inset" }, notice(tone, why)),
    facts([
      ["Backlog", count(groups.reduce((total, g) => total + backlog(g), 0))],
      state ? ["Open requests", `${count(state.inflight)} of ${count(state.limit)}`] : false,
      state ? ["Succeeded", count(state.succeeded)] : false,
      state ? ["Failed", count(state.failed)] : false,
      ["Last push", state?.lastPushAt ? relative(state.lastPushAt) : "–"],
    ]),
    errors.length > 0 && table([
      { title: "Last errors", class: "wrap", cell: (e) => h("code", {}, e.error) },
      { title: "Times", class: "num", cell: (e) => (e.count ? count(e.count) : "–") },
      { title: "Latest", class: "num", cell: (e) => moment(e.at) },
    ], errors),
    groups.length > 0 && table([columns.topicAndGroup, columns.ready, columns.inflight, columns.retrying, columns.dead, ...s.deploymentId ? [] : [columns.oldest]], groups.slice(0, groupsShownMax)),
    groups.length > groupsShownMax && footer(`The ${groupsShownMax} largest backlogs of ${plural(groups.length, "topic")}`));
}

/** @param {Route} route */
export async function subscriptionsPage(route) {
  const top = heading("Subscriptions", { note: "Endpoints that messages are pushed to. Counts start anew with each leader." });
  if (!route.status.serving) {
    return [top, h("div", { class: "card" }, empty("This node has no leader", "Only the leader pushes messages and knows the endpoints' states. Pushes continue once there is one."))];
  }
  const after = route.query.get("after");
  /** @type {{subscriptions: Subscription[], next?: string}} */
  const { subscriptions, next } = await get("v1/subscriptions", { after, limit });
  /** @type {{deployments?: Deployment[], failure?: string}} */
  const { deployments, failure } = await get("v1/deployments").catch((error) => ({ failure: String(error.message) }));
  const summary = deployments ? deploymentsCard(deployments, route.status) : notice("warn", "The counts below cover all deployments of a group.", sentence(failure ?? ""));
  if (subscriptions.length === 0 && !after && !next) {
    return [top, summary, h("div", { class: "card" }, empty("No subscriptions", "A subscription pushes a topic's messages to an HTTP endpoint.",
      "tercet subscription create orders --group billing --url https://example.com/hooks/orders"))];
  }
  const names = new URLSearchParams(subscriptions.map((s) => ["name", s.consumerGroup]));
  /** @type {List} */
  const groups = await get(`v1/console/groups?${names}`, { sort: "backlog", order: "desc", limit: 1000 });
  return [
    top,
    summary,
    subscriptions.map((s) => subscriptionCard(s, groups.rows, deployments)),
    Boolean(after || next) && h("div", { class: "actions" }, linkButton("First", after !== null && withQuery({ after: null })), linkButton("Next", next ? withQuery({ after: next }) : false)),
  ];
}
