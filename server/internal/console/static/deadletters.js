// The groups that have dead letters, and one group's dead letters by reason.

import { get, getGroup, pathOf, read } from "./api.js";
import { preview } from "./body.js";
import { h } from "./dom.js";
import { columns, deadLettersLink, nameLink } from "./figures.js";
import { count, groupLabel, plural, relative } from "./format.js";
import { withQuery } from "./location.js";
import { idColumn } from "./messages.js";
import { continueAt } from "./placement.js";
import { byCause, causeOf, errorPattern, reasonLabel } from "./reasons.js";
import { changeDeadLetters } from "./redrive.js";
import { commandLine } from "./shell.js";
import { crumbsOf, groupOperand } from "./topics.js";
import { badge, button, card, empty, footer, heading, linkButton, listing, moment, pager, pageSize, search, table } from "./ui.js";

const sampleStep = 1000;
const sampleMax = 100_000;
const causesShownMax = 25;
/** A sample is kept this long while dead letters only arrive, because reading one makes the node load the messages. */
const sampleLifeMs = 15_000;

/** @type {(topicPath: string, groupPath: string) => Child} */
const noDeadLetters = (topicPath, groupPath) => empty("No dead letters", "A message becomes a dead letter when it runs out of time or deliveries. To end the retries sooner, set a limit.",
  commandLine("tercet group set", [topicPath, groupOperand(groupPath)], ["--max-deliveries", "5"]));

/** @param {Route} route */
export async function deadLetterGroupsPage(route) {
  const wanted = listing(route.query, "dead");
  /** @type {List} */
  const list = await get("v1/console/groups", { ...wanted, dead: true });
  const none = wanted.search ? empty("No matching group has dead letters") : noDeadLetters("orders", "workers");
  return [
    heading("Dead letters", { note: "Messages that a group stopped retrying." }),
    card(plural(list.total, "group"), search("Search topics and groups"),
      list.total === 0 ? none : table([
        { ...columns.topicAndGroup, cell: (r) => nameLink(`${r.topic} / ${groupLabel(r.group)}`, deadLettersLink(r)) },
        { ...columns.state, class: "wide" }, columns.dead, columns.retrying, columns.ackRate,
      ], list.rows, wanted),
      pager(wanted.offset, list.total)),
  ];
}

/** @type {{path: string, dead: number, at: number, letters: DeadLetter[], next: number | null} | undefined} */
let kept;

/**
 * Reads a group's oldest dead letters, without bodies. A group can hold millions.
 * @param {Route} route
 * @param {GroupDetail} group
 * @param {TopicPart[]} parts
 * @param {number} wanted
 */
async function loadSample(route, group, parts, wanted) {
  const path = `v1/${pathOf(group)}/parked`;
  const fresh = kept?.path === path && (group.dead === kept.dead || (group.dead > kept.dead && (kept.next !== null || Date.now() - kept.at < sampleLifeMs)));
  const sample = kept && fresh ? { ...kept } : { path, dead: group.dead, at: Date.now(), letters: [], next: continueAt(parts, 0) };
  for (let requests = 0; sample.next !== null && sample.letters.length < wanted && requests < wanted / 100; requests++) {
    /** @type {MessagePage<DeadLetter>} */
    const page = await read(route, path, { from: sample.next, limit: sampleStep, body: false });
    sample.letters = sample.letters.concat(page.messages);
    sample.next = page.next ? continueAt(parts, page.next) : null;
  }
  kept = sample;
  return sample;
}

/** No request for bodies starts after this time; the next refresh continues. */
const bodiesMs = 1500;
/** @type {Map<string, string | undefined>} the beginnings of the bodies on the current page, by message ID */
let bodies = new Map();

/**
 * Loads the bodies of some dead letters of a sample, with one request for each run of neighbours.
 * @param {Route} route
 * @param {GroupDetail} group
 * @param {DeadLetter[]} sample
 * @param {DeadLetter[]} shown
 */
async function loadBodies(route, group, sample, shown) {
  const known = new Map([...bodies].filter(([id]) => shown.some((letter) => letter.messageId === id)));
  const deadline = performance.now() + bodiesMs;
  for (const [i, letter] of shown.entries()) {
    if (known.has(letter.messageId) || performance.now() > deadline) continue;
    const first = sample.indexOf(letter);
    const limit = shown.slice(i).filter((other, k) => sample[first + k] === other).length;
    /** @type {MessagePage<DeadLetter>} */
    const page = await read(route, `v1/${pathOf(group)}/parked`, { from: letter.offset, limit });
    for (const m of page.messages) known.set(m.messageId, m.body?.slice(0, 200));
  }
  bodies = known;
  return known;
}

/** @param {DeadLetter} letter */
const causeLabel = (letter) => [badge("bad", reasonLabel(letter.reason)), " ", h("code", {}, errorPattern(letter))];

/** @param {Route} route */
export async function deadLettersPage(route) {
  const [topicPath = "", groupPath = ""] = route.args;
  const { detail: { may, parts = [] }, group } = await getGroup(topicPath, groupPath);
  const top = heading("Dead letters", {
    crumbs: [...crumbsOf(group), [groupLabel(group.group), `#/${pathOf(group)}`]],
    note: plural(group.dead, "message"),
    actions: may.admin && group.dead > 0 && [button("Drop all", () => changeDeadLetters("drop", group), "danger"), button("Redrive all", () => changeDeadLetters("redrive", group), "primary")],
  });
  if (group.dead === 0) return [top, h("div", { class: "card" }, noDeadLetters(group.topicPath, group.groupPath))];
  if (!may.receive) return [top, h("div", { class: "card" }, empty("Reasons are hidden", "Reading dead letters needs a token with the scope receive."))];

  const wanted = Math.min(Number(route.query.get("sample")) || sampleStep, sampleMax);
  const { letters, next } = await loadSample(route, group, parts, wanted);
  const partial = next !== null;
  const causes = byCause(letters);
  const chosen = route.query.get("cause");
  const matching = letters.filter((letter) => chosen === null || causeOf(letter) === chosen);
  const offset = Number(route.query.get("offset"));
  const shown = matching.slice(offset, offset + pageSize);
  const loaded = await loadBodies(route, group, letters, shown);
  /** @param {(typeof causes)[number]} c */
  const causeActions = (c) => {
    const redrive = () => {
      // A row that has counted all its messages stands for just those, and not for any that fail later.
      const counted = new Set(letters.filter((letter) => causeOf(letter) === c.cause).map((letter) => letter.messageId));
      kept = undefined; // the next row is counted anew, even if the total stays the same
      changeDeadLetters("redrive", group, {
        selects: (letter) => (partial || counted.has(letter.messageId)) && causeOf(letter) === c.cause,
        label: causeLabel(c.first),
        amount: `${partial ? "at least " : ""}${plural(c.count, "dead letter")}`,
      });
    };
    return h("div", { class: "actions" },
      linkButton("Preview", c.cause !== chosen && withQuery({ cause: c.cause, offset: null }), "small"),
      may.admin && button("Redrive", redrive, "small"));
  };
  const notes = [
    partial && `Counted in the ${parts.length > 1 ? "first" : "oldest"} ${count(letters.length)} of ${count(group.dead)} dead letters. A redrive covers all that have the reason.`,
    causes.length > causesShownMax && `The ${causesShownMax} most frequent of ${count(causes.length)} reasons.`,
  ].filter(Boolean);
  return [
    top,
    card("By reason", null,
      table([
        { title: "Reason", class: "wrap", cell: (c) => causeLabel(c.first) },
        { title: "Share", class: "wide", cell: (c) => h("progress", { class: "share", max: letters.length, value: c.count, "aria-label": "Share" }) },
        { title: "Messages", class: "num", cell: (c) => count(c.count) },
        { title: "Latest", class: "num wide", cell: (c) => relative(c.latest) },
        { title: "", cell: causeActions },
      ], causes.slice(0, causesShownMax)),
      notes.length > 0 && footer(notes.join(" "), partial && wanted < sampleMax && linkButton("Count more", withQuery({ sample: wanted * 10 }), "small"))),
    card(chosen === null ? "Messages" : "Messages with this reason",
      [chosen !== null && h("a", { href: withQuery({ cause: null, offset: null }) }, "Show all"),
        h("a", { href: `#/topics/${topicPath}/messages?state=parked&group=${group.groupPath}` }, "Search bodies")],
      matching.length === 0 ? empty("No dead letters have this reason") : table([
        idColumn(topicPath),
        { title: "Failed", class: "wide", cell: (letter) => moment(letter.parkedAt) },
        { title: "Expires", class: "wide", cell: (letter) => (letter.expiresAt ? relative(letter.expiresAt) : "never") },
        { title: "Deliveries", class: "num wide", cell: (letter) => (letter.reason === "rejected" ? "–" : count(letter.deliveries)) },
        { title: "Deployment", cell: (letter) => letter.deploymentId ?? "–" },
        { title: "Body", class: "grow half", cell: (letter) => (loaded.has(letter.messageId) ? preview({ ...letter, body: loaded.get(letter.messageId) }) : "…") },
        { title: "Last error", class: "grow half", cell: (letter) => h("code", { class: "preview", title: letter.lastError }, letter.lastError) },
      ], shown),
      pager(offset, matching.length)),
  ];
}
