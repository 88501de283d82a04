// Logging in and out. The token lives in the tab's session storage; the console's other tabs get it over a same-origin channel.

import { ApiError, get, setToken, token } from "./api.js";
import { field } from "./dialog.js";
import { h, patch } from "./dom.js";
import { refresh } from "./location.js";
import { command, errorNotice, notice } from "./ui.js";

const otherTabs = new BroadcastChannel("tercet-session");

/** @param {MessageEvent<{kind: "ask" | "offer" | "logout", token?: string}>} event */
otherTabs.onmessage = ({ data }) => {
  if (data.kind === "ask" && token()) otherTabs.postMessage({ kind: "offer", token: token() });
  if (data.kind === "logout") forget();
  if (data.kind === "offer" && data.token && !token()) {
    setToken(data.token);
    refresh();
  }
};

if (!token()) otherTabs.postMessage({ kind: "ask" });

/** The reload drops everything that was read with the token. */
function forget() {
  setToken("");
  location.reload();
}

export function logOut() {
  otherTabs.postMessage({ kind: "logout" });
  forget();
}

/** @param {boolean} rejected whether the node has just refused the stored token */
export function loginForm(rejected) {
  const input = h("input", { type: "password", name: "token", required: true, autocomplete: "current-password", pattern: "\\s*[!-~]+\\s*" });
  const problem = h("div", { role: "alert" }, rejected && notice("warn", "Your token has expired or was revoked."));
  /** @param {Event} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    setToken(input.value.trim());
    try {
      await get("v1/console/status");
      refresh();
    } catch (error) {
      setToken("");
      patch(problem, error instanceof ApiError && error.status === 401 ? notice("bad", "This token is not valid.") : errorNotice(error));
    }
  };
  const plain = !isSecureContext && notice("warn", "This connection is not encrypted.", "Others on the network can read the token.");
  return h("form", { class: "card login", onsubmit },
    h("img", { src: "console/icon.svg", alt: "", width: 40, height: 40 }),
    h("h1", {}, "Log in to Tercet"),
    plain,
    field("Token", input),
    problem,
    h("button", { class: "primary" }, "Log in"),
    h("p", { class: "note" }, "An administrator can create a read-only token:"),
    command("tercet token create NAME --scope monitor"));
}
