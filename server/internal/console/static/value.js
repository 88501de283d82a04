// One Valkey key and a page of its value.

import { get } from "./api.js";
import { asText, decode } from "./body.js";
import { h } from "./dom.js";
import { bytes, count, duration, plural } from "./format.js";
import { refresh, withQuery } from "./location.js";
import { bodyCard } from "./message.js";
import { button, card, empty, footer, heading, linkButton, muted, table, tiles } from "./ui.js";

/** @type {Record<string, string[]>} */
const columns = { list: ["Index", "Element"], set: ["Member"], zset: ["Member", "Score"], hash: ["Field", "Value"], stream: ["ID", "Fields"] };

/** @param {Key} key */
export function keyLength({ type, length }) {
  if (length === null) return muted("–");
  return type === "string" ? bytes(length) : count(length);
}

/**
 * Shows a string as text, or with escapes if it is binary.
 * @param {Cell | undefined} cell
 */
function cellView(cell) {
  if (!cell || cell.bytes === 0) return muted("empty");
  const data = decode(cell.body);
  const escaped = () => Array.from(data, (b) => (b >= 32 && b < 127 && b !== 92 ? String.fromCharCode(b) : `\\x${b.toString(16).padStart(2, "0")}`)).join("");
  return [h("code", { class: "cell" }, asText(data, cell.bytes) ?? escaped()), cell.bytes > data.length && muted(` … ${bytes(cell.bytes)} in all`)];
}

/** @param {KeyValue["rows"][number]} entry */
const fieldsView = ({ cells, omitted }) => [
  cells.map((cell, i) => i % 2 === 1 && h("div", {}, h("strong", {}, cellView(cell)), " ", cellView(cells[i + 1]))),
  omitted !== undefined && muted(plural(omitted, "more field")),
];

/** @param {Route} route */
export async function valuePage({ query }) {
  const db = Number(query.get("db") ?? 0);
  const cursor = query.get("cursor");
  /** @type {KeyValue} */
  const key = await get("v1/console/valkey/value", { db, key: query.get("key"), cursor });
  const title = heading(key.name, {
    crumbs: [["Valkey", `#/valkey?db=${db}`]],
    note: `Database ${db}`,
    actions: [button("Refresh", refresh), key.type === "stream" && db === 0 && linkButton("Topic", `#/topics/${key.path}`)],
  });
  if (key.type === "none") return [title, h("div", { class: "card" }, empty("The key does not exist", "It was deleted, or it has expired."))];
  const titles = columns[key.type] ?? [];
  const widest = key.type === "zset" ? 0 : titles.length - 1;
  return [
    title,
    tiles([
      { label: "Type", value: key.type },
      { label: "Length", value: keyLength(key) },
      { label: "TTL", value: key.ttlSeconds === null ? "none" : duration(key.ttlSeconds) },
    ]),
    key.text ? bodyCard(decode(key.text.body), key.text.bytes, query.get("view"), "Value") : card("Value", null,
      key.rows.length === 0 ? empty(cursor ? "No more elements" : "No elements") : table(titles.map((name, i) => ({
        title: name,
        class: i === widest ? "grow value" : "value",
        cell: (/** @type {KeyValue["rows"][number]} */ row) => (name === "Fields" ? fieldsView(row) : cellView(row.cells[i])),
      })), key.rows),
      Boolean(cursor || key.next) && footer(`${count(key.rows.length)} of ${count(key.length ?? 0)}`,
        linkButton("First", cursor !== null && withQuery({ cursor: null }), "small"),
        linkButton("Next", key.next !== "" && withQuery({ cursor: key.next }), "small"))),
  ];
}
