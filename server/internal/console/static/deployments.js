// What each deployment has left.

import { change, get } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { figure } from "./figures.js";
import { count, plural, sentence } from "./format.js";
import { badge, button, card, muted, notice, table } from "./ui.js";

/** @typedef {"delayed" | "ready" | "unsettled" | "parked"} Count */

/** @type {(remainders: Remainder[], what: Count) => number} */
const total = (remainders, what) => remainders.reduce((sum, r) => sum + r[what], 0);

/**
 * Returns a group with the counts of one subscription. Deployments share a group, and one without a deployment has what the others leave.
 * @param {Subscription} s
 * @param {Row} group
 * @param {Deployment[]} deployments
 * @returns {Row}
 */
export function shareOf(s, group, deployments) {
  const pinned = deployments.flatMap((d) => d.groups).filter((r) => r.subscriptionId && r.topic === group.topic && r.consumerGroup === group.group);
  /** @type {(what: Count, all: number) => number} */
  const own = (what, all) => (s.deploymentId ? total(pinned.filter((r) => r.subscriptionId === s.id), what) : Math.max(all - total(pinned, what), 0));
  const unsettled = own("unsettled", group.inflight + group.retrying);
  const inflight = Math.min(unsettled, group.inflight);
  return { ...group, ready: own("ready", group.ready), delayed: own("delayed", group.delayed), dead: own("parked", group.dead), inflight, retrying: unsettled - inflight };
}

/** @type {Record<NonNullable<Deployment["state"]>, [Tone, string]>} */
const states = { active: ["good", "Active"], retiring: ["info", "Retiring"], retired: ["warn", "Retired"] };

/** @param {Deployment} d */
const stateBadge = (d) => (d.deploymentId ? badge(...states[d.state ?? (d.retiring ? "retiring" : "active")]) : badge("warn", "No subscription"));

/** @typedef {{severity: "info" | "warning" | "error", message: string, fix: string}} PlanFinding */

/** @type {(findings?: PlanFinding[]) => Child[]} */
const notices = (findings = []) => findings.map((f) => notice(f.severity === "info" ? "info" : "warn", f.message, sentence(f.fix)));

/** @param {Deployment} d */
const handOverPath = (d) =>
  `v1/deployments/${encodeURIComponent(d.deploymentId)}/hand-over?application=${encodeURIComponent(d.application ?? "")}`;

/** @param {Deployment} d */
const handOverButton = (d) => button("Hand over", () => ask({
  title: `Hand over the messages of ${d.deploymentId}?`,
  content: h("p", {}, `The current deployment of ${d.application} gets its unfinished messages and dead letters. Make sure that the new code can handle them.`),
  action: "Hand over",
  plan: async () => {
    /** @type {{findings: PlanFinding[]}} */
    const { findings } = await get(handOverPath(d));
    return notices(findings);
  },
  submit: async () => {
    for (let sum = 0; ;) {
      /** @type {{redriven: number, more?: boolean, findings?: PlanFinding[]}} */
      const { redriven, more, findings } = await change("POST", handOverPath(d));
      sum += redriven;
      if (more) continue;
      const done = `Handed over, with ${plural(sum, "dead letter")}.`;
      return [h("p", {}, done), notices(findings)];
    }
  },
}), "small");

/**
 * @param {(Deployment & {findings?: PlanFinding[]})[]} deployments
 * @param {Status} status
 */
export function deploymentsCard(deployments, status) {
  /** @type {(title: string, what: Count) => Column<Deployment>} */
  const counted = (title, what) => ({ title, class: "num", cell: (d) => figure(total([...d.groups, ...d.unrouted ?? []], what)) });
  /** @param {Deployment} d */
  const dead = (d) => {
    const [first, ...others] = d.groups.filter((r) => r.parked > 0);
    if (!first) return figure(0);
    const href = others.length > 0 ? "#/dead-letters" : `#/topics/${encodeURIComponent(first.topic)}/groups/${encodeURIComponent(first.consumerGroup)}/dead-letters`;
    return h("a", { href }, count(total(d.groups, "parked")));
  };
  const findings = deployments.flatMap((d) => notices(d.findings)).map((n) => h("div", { class: "inset" }, n));
  return deployments.length > 0 && card("Deployments", null, findings, table([
    { title: "Deployment", class: "wrap", cell: (d) => [d.deploymentId || "Others", d.application && muted(` of ${d.application}`)] },
    { title: "State", cell: stateBadge },
    counted("Delayed", "delayed"), counted("Ready", "ready"), counted("Not acknowledged", "unsettled"),
    { title: "Dead", class: "num", cell: dead },
    { title: "", cell: (d) => status.admin && (d.state ?? "active") !== "active" && d.groups.length > 0 && handOverButton(d) },
  ], deployments));
}
