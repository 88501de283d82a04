// The console's frame: navigation, routing and polling.

import { ApiError, get, setToken, token } from "./api.js";
import { cellsPage } from "./cells.js";
import { clusterPage } from "./cluster.js";
import { deadLetterGroupsPage, deadLettersPage } from "./deadletters.js";
import { byId, h, icon, patch } from "./dom.js";
import { time } from "./format.js";
import { jobsPage } from "./jobs.js";
import { keyPage } from "./key.js";
import { current } from "./location.js";
import { loginForm, logOut } from "./login.js";
import { findMessagePage, messagePage } from "./message.js";
import { chooseTopicPage, messagesPage } from "./messages.js";
import { healthNotice, overviewPage } from "./overview.js";
import { queueJobPage, queueJobsPage } from "./queuejobs.js";
import { schedulePage, schedulesPage } from "./schedules.js";
import { subscriptionsPage } from "./subscriptions.js";
import { groupPage, topicPage, topicsPage } from "./topics.js";
import { button, empty, errorNotice, heading, notice } from "./ui.js";
import { valkeyPage } from "./valkey.js";
import { valuePage } from "./value.js";

/** @type {{label: string, path: string, needs?: "observe" | "cluster" | "subscriptions", cells?: true, outline: string}[]} */
const sections = [
  { label: "Overview", path: "", outline: "M1.5 8.5h3l2-5 3 9 2-4h3" },
  { label: "Topics", path: "topics", needs: "observe", outline: "M2 5l6-3 6 3-6 3zM2 8l6 3 6-3M2 11l6 3 6-3" },
  { label: "Messages", path: "messages", needs: "observe", outline: "M2 3.5h12v9H2zM2 4l6 5 6-5" },
  { label: "Dead letters", path: "dead-letters", needs: "observe", outline: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01" },
  { label: "Subscriptions", path: "subscriptions", needs: "subscriptions", outline: "M14 2L2 7l4.5 2.5L9 14zM14 2L6.5 9.5" },
  { label: "Schedules", path: "schedules", needs: "subscriptions", outline: "M8 2a6 6 0 100 12A6 6 0 008 2zM8 4.5V8l2.5 1.5" },
  { label: "Job queues", path: "jobs", needs: "cluster", outline: "M2 4h12M2 8h12M2 12h7" },
  { label: "Cells", path: "cells", needs: "cluster", cells: true, outline: "M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z" },
  { label: "Cluster", path: "cluster", needs: "cluster", outline: "M6 2h4v4H6zM1.5 10h4v4h-4zM10.5 10h4v4h-4zM8 6v2M3.5 10V8h9v2" },
  { label: "Valkey", path: "valkey", needs: "cluster", outline: "M2 3h12v10H2zM5 6.5l2 1.5-2 1.5M8.5 10H11" },
];

const pollMs = 2500;

/** @type {{pattern: string, section: string, page: (route: Route) => Promise<Child>, pollMs?: number, once?: boolean}[]} */
const routes = [
  { pattern: "", section: "", page: overviewPage },
  { pattern: "topics", section: "topics", page: topicsPage },
  { pattern: "topics/*", section: "topics", page: topicPage },
  { pattern: "topics/*/groups/*", section: "topics", page: groupPage },
  { pattern: "topics/*/groups/*/key", section: "topics", page: keyPage },
  { pattern: "messages", section: "messages", page: chooseTopicPage },
  { pattern: "messages/*", section: "messages", page: findMessagePage, once: true },
  { pattern: "topics/*/messages", section: "messages", page: messagesPage, once: true },
  { pattern: "topics/*/messages/*", section: "messages", page: messagePage },
  { pattern: "dead-letters", section: "dead-letters", page: deadLetterGroupsPage },
  { pattern: "topics/*/groups/*/dead-letters", section: "dead-letters", page: deadLettersPage },
  { pattern: "subscriptions", section: "subscriptions", page: subscriptionsPage },
  { pattern: "schedules", section: "schedules", page: schedulesPage },
  { pattern: "schedules/*", section: "schedules", page: schedulePage },
  { pattern: "jobs", section: "jobs", page: jobsPage },
  { pattern: "jobs/list", section: "jobs", page: queueJobsPage, once: true },
  { pattern: "jobs/job", section: "jobs", page: queueJobPage, once: true },
  { pattern: "cells", section: "cells", page: cellsPage },
  { pattern: "cluster", section: "cluster", page: clusterPage, pollMs: 500 },
  { pattern: "valkey", section: "valkey", page: valkeyPage },
  { pattern: "valkey/value", section: "valkey", page: valuePage, once: true },
];

/**
 * The variable segments go into API paths as they are. A backslash, which browsers read as a slash, would let a link reach other routes.
 * @param {string} path
 */
function match(path) {
  for (const route of routes) {
    const args = new RegExp(`^${route.pattern.replaceAll("*", String.raw`([^/\\?&#]+)`)}$`).exec(path)?.slice(1);
    if (args) return { ...route, args };
  }
  const page = async () => [heading("Not found"), empty("The console has no such page")];
  return { pattern: "", section: "none", page, args: [], pollMs, once: true };
}

const themes = ["system", "light", "dark"];
const theme = () => localStorage.getItem("tercet-theme") ?? "system";
const applyTheme = () => (document.documentElement.dataset.theme = theme());

/**
 * @param {Status} status
 * @param {string} section
 */
function drawSidebar(status, section) {
  const nextTheme = () => {
    localStorage.setItem("tercet-theme", themes[(themes.indexOf(theme()) + 1) % themes.length] ?? "system");
    applyTheme();
    drawSidebar(status, section);
  };
  patch(byId("sidebar"), [
    button("Skip to content", () => byId("main").focus(), "skip"),
    h("a", { class: "brand", href: "#/" }, h("img", { src: "console/icon.svg", alt: "", width: 26, height: 26 }), "Tercet"),
    h("nav", { "aria-label": "Sections" }, sections.filter(({ needs, cells }) => (!needs || status[needs]) && (!cells || status.cells)).map(({ label, path, outline }) =>
      h("a", { href: `#/${path}`, "aria-current": path === section && "page" }, icon(outline), label))),
    h("div", { class: "session" },
      h("p", { class: "muted" }, `Node ${status.node}${status.cells ? ` of cell ${status.cells.self}` : ""} · ${status.version}`),
      h("p", { class: "muted" }, status.token ? `Token ${status.token}` : "No authentication"),
      h("div", { class: "actions" }, button(`Theme: ${theme()}`, nextTheme, "small"), status.token && button("Log out", logOut, "small"))),
  ]);
}

/** What the main area shows: the path, and when it was last loaded without an error. */
let shown = { path: /** @type {string | null} */ (null), loadedAt: 0 };
/** Counts loads, so that a slow one cannot overwrite a later one. */
let generation = 0;
let timer = 0;

/**
 * @param {string} path
 * @param {Child} content
 * @param {boolean} loaded
 */
function draw(path, content, loaded) {
  const main = byId("main");
  if (shown.path !== path) {
    main.replaceChildren();
    if (shown.path !== null) main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  patch(main, content);
  shown = { path, loadedAt: loaded ? Date.now() : 0 };
  document.title = `${main.querySelector("h1")?.textContent ?? "Console"} · Tercet`;
}

function showLogin() {
  const rejected = token() !== "";
  setToken("");
  if (document.body.className === "logged-out") return;
  document.body.className = "logged-out";
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  patch(byId("banner"), null);
  patch(byId("sidebar"), null);
  draw("\n", loginForm(rejected), false);
  byId("main").querySelector("input")?.focus();
}

/**
 * Loads the status and the current page, then schedules the next load.
 * @param {boolean} polling
 */
async function load(polling) {
  clearTimeout(timer);
  const mine = ++generation;
  const { path, query } = current();
  const route = match(path);
  try {
    /** @type {Status} */
    const status = await get("v1/console/status");
    if (mine !== generation) return;
    document.body.className = "";
    drawSidebar(status, route.section);
    const showsHealth = ["", "cells", "cluster"].includes(route.section);
    patch(byId("banner"), !showsHealth && ["critical", "degraded"].includes(status.health.level) && healthNotice(status, true));
    if (!(polling && route.once && shown.path === path && shown.loadedAt > 0)) {
      const content = await route.page({ args: route.args, query, status });
      if (mine !== generation) return;
      draw(path, content, true);
    }
  } catch (error) {
    if (mine !== generation) return;
    if (!(error instanceof ApiError)) console.error(error);
    const code = error instanceof ApiError ? error.status : 400;
    if (code === 401) return showLogin();
    if ((code === 0 || code >= 429) && shown.path === path && shown.loadedAt > 0 && error instanceof Error) {
      patch(byId("banner"), notice("bad", `Not updated since ${time(shown.loadedAt)}.`, `${error.message} The console keeps trying, and every other node serves it too.`));
    } else {
      draw(path, [heading(code === 404 ? "Not found" : code === 403 ? "Not allowed" : "Cannot load this page"), errorNotice(error)], false);
    }
  }
  timer = setTimeout(() => document.hidden || load(true), route.pollMs ?? pollMs);
}

addEventListener("hashchange", () => load(false));
addEventListener("refresh", () => load(false));
document.addEventListener("visibilitychange", () => document.hidden || load(true));
addEventListener("keydown", (event) => {
  const search = document.querySelector("main input[type=search]");
  if (event.key === "/" && search instanceof HTMLElement && !document.activeElement?.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});
applyTheme();
load(false);
