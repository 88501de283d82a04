// Browses a topic's messages. Reading takes no lease and counts no delivery.

import { sendButton } from "./actions.js";
import { get, getGroup, pathOf, read } from "./api.js";
import { preview } from "./body.js";
import { h } from "./dom.js";
import { columns, figure, nameLink } from "./figures.js";
import { bytes, count, shellWord } from "./format.js";
import { go, refresh, withQuery } from "./location.js";
import { crumbsOf, topicTable } from "./topics.js";
import { button, card, empty, footer, heading, linkButton, moment, table, tabs } from "./ui.js";

const limit = 25;
/** One request examines a bounded number of messages, so a page of a rare state may take several. */
const requestsPerPageMax = 10;

/** @type {Record<string, string>} the API's states and their labels */
export const stateLabels = { ready: "Ready", delayed: "Delayed", leased: "In flight", waiting: "Retrying", parked: "Dead", acknowledged: "Acknowledged" };

/**
 * @param {string} topicPath
 * @param {string} id
 */
export const messageLink = (topicPath, id) => `#/topics/${topicPath}/messages/${encodeURIComponent(id)}`;

/**
 * @param {string} topicPath
 * @returns {Column<Message>}
 */
export const idColumn = (topicPath) => ({ title: "Message", cell: (m) => h("a", { class: "mono", href: messageLink(topicPath, m.messageId) }, m.messageId) });

/** @param {Route} route */
export async function chooseTopicPage(route) {
  return [
    heading("Messages", { note: "Choose a topic to browse. Browsing does not affect delivery." }),
    await topicTable(route, [
      { ...columns.topic, cell: (r) => nameLink(r.topic, `#/${pathOf(r)}/messages`) },
      { title: "Published", class: "num", cell: (r) => figure(r.published) },
      columns.ready, columns.delayed, columns.inflight, columns.dead,
    ]),
  ];
}

/** @typedef {{messages: Message[], note: string, links: Child}} Page */

/**
 * The messages that precede an offset, newest first.
 * @param {Route} route
 * @param {Row} topic
 * @returns {Promise<Page>}
 */
async function latest(route, topic) {
  /** @type {StoredTopic} */
  const { firstOffset, nextOffset } = await read(route, `v1/${pathOf(topic)}`);
  const before = Math.min(Number(route.query.get("before")) || nextOffset, nextOffset);
  const from = Math.max(before - limit, firstOffset);
  const { messages } = await collect(route, `v1/${pathOf(topic)}/messages`, {}, String(from), Math.max(before - from, 1));
  return {
    messages: messages.filter((m) => m.offset < before).reverse(),
    note: "Newest first",
    links: [
      linkButton("Newer", before < nextOffset && withQuery({ before: before + limit < nextOffset ? before + limit : null }), "small"),
      linkButton("Older", from > firstOffset && withQuery({ before: from }), "small"),
    ],
  };
}

/**
 * Follows the API's cursor until a page is full. The cursor is an offset, except for delayed messages.
 * @param {Route} route
 * @param {string} path
 * @param {{state?: string}} filter
 * @param {string} cursor
 * @param {number} wanted
 */
async function collect(route, path, filter, cursor, wanted) {
  /** @type {Message[]} */
  const messages = [];
  for (let i = 0; i < requestsPerPageMax && messages.length < wanted; i++) {
    /** @type {MessagePage<Message>} */
    const page = await read(route, path, { ...filter, [filter.state === "delayed" ? "after" : "from"]: cursor, limit: wanted - messages.length });
    messages.push(...page.messages);
    cursor = page.after ?? (page.next ? String(page.next) : "");
    if (!cursor) break;
  }
  return { messages, cursor };
}

/**
 * The messages in one state, oldest first.
 * @param {Route} route
 * @param {Row} topic
 * @param {string} state
 * @param {GroupDetail | undefined} group
 * @returns {Promise<Page>}
 */
async function inState(route, topic, state, group) {
  const given = route.query.get("cursor");
  const start = given ?? (group && ["ready", "leased", "waiting"].includes(state) ? String(group.oldestOffset) : "");
  const none = group && { leased: group.inflight, waiting: group.retrying }[state] === 0;
  const all = `v1/${pathOf(topic)}/messages`;
  const path = !group ? all : state === "parked" ? `v1/${pathOf(group)}/parked` : `${all}?group=${group.groupPath}`;
  const { messages, cursor } = none ? { messages: [], cursor: "" } : await collect(route, path, state === "parked" ? {} : { state }, start, limit);
  return {
    messages,
    note: cursor && messages.length < limit ? "The search stopped before the end of the topic. Next continues it." : state === "delayed" ? "Next due first" : "Oldest first",
    links: [linkButton("First", given !== null && withQuery({ cursor: null }), "small"), linkButton("Next", cursor !== "" && withQuery({ cursor }), "small")],
  };
}

/** @param {Row} topic */
function findById(topic) {
  const input = h("input", { type: "search", name: "id", placeholder: "Find by message ID", "aria-label": "Find by message ID", autocomplete: "off", required: true });
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (event.target instanceof HTMLFormElement) go(messageLink(topic.topicPath, String(new FormData(event.target).get("id")).trim()));
  };
  return h("form", { role: "search", onsubmit }, input);
}

/** @param {Route} route */
export async function messagesPage(route) {
  const [topicPath = ""] = route.args;
  /** @type {TopicDetail} */
  const { topic, groups, may } = await get(`v1/console/topics/${topicPath}`);
  const state = route.query.get("state") ?? "";
  const name = route.query.get("group");
  const listed = groups.find((g) => name === null || g.group === name);
  const groupPath = listed?.groupPath ?? encodeURIComponent(name ?? "");
  const group = groupPath ? (await getGroup(topicPath, groupPath)).group : undefined;
  const page = state ? await inState(route, topic, state, group) : await latest(route, topic);

  const states = [["", "All"], ...Object.entries(stateLabels)].filter(([value]) => group || value === "" || value === "delayed");
  const stateTabs = tabs("State", states.map(([value = "", label = ""]) => ({ label, href: withQuery({ state: value, cursor: null, before: null }), current: value === state })));
  /** @param {Event} event */
  const onchange = ({ target }) => target instanceof HTMLSelectElement && go(withQuery({ group: target.value, cursor: null }));
  const groupChoice = group && state !== "" && state !== "delayed" && h("label", { class: "inline" }, "Group",
    h("select", { onchange }, (listed ? groups : [group, ...groups]).map((g) => h("option", { value: g.group, selected: g.group === group.group }, g.group))));
  const none = state ? empty("No messages in this state") : empty("No messages", undefined, `tercet send ${shellWord(topic.topic)} '{"id": 1}'`);
  return [
    heading("Messages", { crumbs: crumbsOf(topic), note: "Browsing does not affect delivery.", actions: [button("Refresh", refresh), may.publish && sendButton(topic)] }),
    h("div", { class: "bar" }, stateTabs, groupChoice),
    card(state ? (stateLabels[state] ?? state) : "All messages", findById(topic),
      page.messages.length === 0 ? none : table([
        idColumn(topicPath),
        { title: "Offset", class: "num wide", cell: (m) => (state === "delayed" ? "–" : count(m.offset)) },
        { title: "Published", class: "wide", cell: (m) => moment(m.timestamp) },
        { title: "Size", class: "num wide", cell: (m) => bytes(m.bytes) },
        { title: "Body", class: "grow", cell: preview },
      ], page.messages),
      footer(page.note, page.links)),
  ];
}
