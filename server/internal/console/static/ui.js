// The elements that pages are made of.

import { ApiError } from "./api.js";
import { h } from "./dom.js";
import { count, relative, sentence, time } from "./format.js";
import { current, withQuery } from "./location.js";
import { forThisCluster, markLastCommand, splitCommands } from "./shell.js";

export const pageSize = 50;

/**
 * @param {string} title
 * @param {{crumbs?: [string, string][], badge?: Child, note?: Child, actions?: Child}} [parts] a crumb is a label and a link
 */
export function heading(title, { crumbs = [], badge, note, actions } = {}) {
  return h("header", { class: "heading" },
    h("div", {},
      crumbs.length > 0 && h("nav", { class: "crumbs", "aria-label": "Breadcrumb" }, crumbs.map(([label, href]) => h("a", { href }, label))),
      h("div", { class: "title" }, h("h1", {}, title), badge),
      note && h("p", { class: "note" }, note)),
    h("div", { class: "actions" }, actions));
}

/**
 * @param {string} title
 * @param {Child} aside
 * @param {...Child} content
 */
export const card = (title, aside, ...content) =>
  h("section", { class: "card", "aria-label": title }, h("header", {}, h("h2", {}, title), h("div", { class: "actions" }, aside)), content);

/**
 * @param {Tone} tone
 * @param {string} label
 */
export const badge = (tone, label) => h("span", { class: `badge ${tone}` }, label);

/**
 * @param {string} label
 * @param {(event: Event) => unknown} onclick
 * @param {string} [kind] "primary", "danger" or "small"
 */
export const button = (label, onclick, kind) => h("button", { type: "button", class: kind, onclick }, label);

/**
 * A link that looks like a button, disabled without a target.
 * @param {string} label
 * @param {string | false} href
 * @param {string} [kind]
 */
export const linkButton = (label, href, kind = "") => h("a", { class: `button ${kind}`, href, "aria-disabled": !href && "true" }, label);

/** @param {string} text */
export const muted = (text) => h("span", { class: "muted" }, text);

/** @param {string | number} at */
export const moment = (at) => h("time", { datetime: new Date(at).toISOString(), title: relative(at) }, time(at));

/** @param {string} text */
export function command(text) {
  const line = forThisCluster(text);
  /** @param {Event} event */
  const copy = async ({ currentTarget }) => {
    if (!(currentTarget instanceof HTMLElement) || !currentTarget.previousSibling) return;
    getSelection()?.selectAllChildren(currentTarget.previousSibling);
    await navigator.clipboard?.writeText(line); // absent without HTTPS; the selection remains
  };
  return h("div", { class: "command" }, h("code", { class: "shell" }, line), button("Copy", copy, "small"));
}

/**
 * Text from the API. Its commands lose their backticks, and one click selects each.
 * @param {string} text
 */
export const prose = (text) =>
  splitCommands(markLastCommand(text)).map((part, i) => (i % 2 ? h("code", { class: "shell" }, forThisCluster(part)) : part));

/**
 * An empty state.
 * @param {string} title
 * @param {string} [text]
 * @param {string} [next] the command to run next
 */
export const empty = (title, text, next) => h("div", { class: "empty" }, h("strong", {}, title), text && h("p", {}, text), next && command(next));

/**
 * @param {Tone} tone
 * @param {string} title
 * @param {Child} [detail]
 */
export const notice = (tone, title, detail) =>
  h("div", { class: `notice ${tone}` }, h("strong", {}, prose(title)), detail && h("p", {}, typeof detail === "string" ? prose(detail) : detail));

/** @param {unknown} error */
export function errorNotice(error) {
  if (!(error instanceof ApiError)) return notice("bad", sentence(error instanceof Error ? error.message : String(error)));
  const outcome = error.outcomeUnknown ? "The change may have been made: check before you repeat it. " : "";
  return notice("bad", sentence(error.message), outcome + sentence(error.hint));
}

/** @param {([string, Child] | false)[]} pairs */
export const facts = (pairs) => h("dl", { class: "facts" }, pairs.map((pair) => pair && h("div", {}, h("dt", {}, pair[0]), h("dd", {}, pair[1]))));

/** @param {{label: string, value: Child, help?: string, tone?: Tone | false}[]} items */
export const tiles = (items) =>
  h("dl", { class: "tiles" }, items.map(({ label, value, help, tone }) => h("div", { title: help }, h("dt", {}, label), h("dd", { class: tone }, value))));

/**
 * @param {string} label
 * @param {{label: string, href: string, current: boolean}[]} items
 */
export const tabs = (label, items) =>
  h("nav", { class: "tabs", "aria-label": label }, items.map((item) => h("a", { href: item.href, "aria-current": item.current && "true" }, item.label)));

/**
 * A search field whose text is a parameter of the URL.
 * @param {string} label
 * @param {string} [name]
 */
export function search(label, name = "search") {
  /** @param {Event} event */
  const oninput = ({ target }) => {
    if (target instanceof HTMLInputElement) location.replace(withQuery({ [name]: target.value, offset: null, cursor: null }));
  };
  return h("input", { type: "search", placeholder: label, "aria-label": label, "aria-keyshortcuts": "/", value: current().query.get(name) ?? "", oninput });
}

/**
 * Returns the glob pattern for the text of a search field, which is one already if it has a *.
 * @param {string} text
 */
export const globOf = (text) => (text === "" || text.includes("*") ? text : `*${text.replace(/[?[\]\\]/g, "\\$&")}*`);

/**
 * Returns the API parameters of a searched, sorted and paged list.
 * @param {URLSearchParams} query
 * @param {string} [sort] the default sort key
 */
export function listing(query, sort = "name") {
  sort = query.get("sort") ?? sort;
  return { search: query.get("search"), sort, order: query.get("order") ?? (sort === "name" ? "asc" : "desc"), offset: Number(query.get("offset")), limit: pageSize };
}

/**
 * @template T
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {{sort: string, order: string}} [sorted] makes the headers links that sort
 */
export function table(columns, rows, sorted) {
  /** @param {Column<T>} column */
  const header = ({ title, sort, class: names }) => {
    if (!sorted || !sort) return h("th", { scope: "col", class: names }, title);
    const active = sorted.sort === sort;
    const href = withQuery({ sort, order: active ? (sorted.order === "asc" ? "desc" : "asc") : null, offset: null });
    return h("th", { scope: "col", class: names, "aria-sort": active && `${sorted.order}ending` }, h("a", { href }, title));
  };
  return h("div", { class: "scroll" }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map(header))),
    h("tbody", {}, rows.map((row) => h("tr", {}, columns.map((column) => h("td", { class: column.class }, column.cell(row))))))));
}

/**
 * @param {string} text
 * @param {...Child} links
 */
export const footer = (text, ...links) => h("footer", {}, muted(text), h("div", { class: "actions" }, links));

/**
 * @param {number} offset
 * @param {number} total
 */
export const pager = (offset, total) =>
  (total > pageSize || offset > 0) && footer(`${count(Math.min(offset + 1, total))}–${count(Math.min(offset + pageSize, total))} of ${count(total)}`,
    linkButton("Previous", offset > 0 && withQuery({ offset: Math.max(offset - pageSize, 0) || null }), "small"),
    linkButton("Next", offset + pageSize < total && withQuery({ offset: offset + pageSize }), "small"));
