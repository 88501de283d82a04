// Reads the environment. The variables are read on use, so a build needs none.
//
//   TERCET_URL      the nodes' URLs, with commas between them; outside of production, `tercet dev` by default
//   TERCET_NODES    set by `tercet dev`: the URLs of all its nodes, of which TERCET_URL names one
//   TERCET_TOKEN    a token with the scope publish for a sender, and receive for a handler
//   TERCET_PREVIEW  in a preview, its name, which gives it topics of its own
//   TERCET_OWN_CLUSTER  true in a preview that needs no name, because production has another cluster

let parsed: { list: string; all: string | undefined; urls: string[] } | undefined;

export function defaultURL(): string {
  return process.env.NODE_ENV === "production" ? "" : "http://127.0.0.1:7301";
}

export function nodeURLs(list: string = process.env.TERCET_URL ?? defaultURL()): string[] {
  const all = process.env.TERCET_NODES;
  if (parsed?.list === list && parsed.all === all) return parsed.urls;
  const urls = splitURLs(list);
  if (urls.length === 0 || !urls.every(isURL)) {
    throw new Error("set TERCET_URL to the nodes' URLs, such as https://q1.example.com:7300,https://q2.example.com:7300");
  }
  // A program under `tercet dev` may have set TERCET_URL to another cluster.
  const peers = splitURLs(all ?? "");
  if (urls.length === 1 && peers.includes(urls[0] as string)) {
    if (!peers.every(isURL)) throw new Error("TERCET_NODES must be the nodes' URLs, with commas between them");
    urls.push(...peers.filter((url) => url !== urls[0]));
  }
  parsed = { list, all, urls };
  return urls;
}

export function splitURLs(list: string): string[] {
  return list.split(/[\s,]+/).filter(Boolean).map((url) => url.replace(/\/+$/, ""));
}

function isURL(url: string): boolean {
  return /^https?:\/\//.test(url) && URL.canParse(url);
}

export function token(): string {
  return process.env.TERCET_TOKEN?.trim() || "none";
}

/** The variables by which Vercel, Netlify, Render, Railway and Heroku mark a preview. */
const PLATFORM_SIGNS = {
  VERCEL_ENV: /^preview$/,
  CONTEXT: /^(deploy-preview|branch-deploy)$/,
  IS_PULL_REQUEST: /^true$/,
  RAILWAY_ENVIRONMENT_NAME: /(^|-)pr-\d+$/,
  HEROKU_PR_NUMBER: /^\d+$/,
};
/** Netlify's functions lack `CONTEXT`, and have this instead. Outside a request, its context is null. */
type NetlifyGlobal = { Netlify?: { context?: { deploy?: { context?: string } } | null } };
let unnamedIsSafe = false;

/** Throws in a platform's preview. A pass of the variables is remembered, because each read of them would slow every send. */
function checkUnnamed(): void {
  checkSign("Netlify's deploy context", (globalThis as NetlifyGlobal).Netlify?.context?.deploy?.context, PLATFORM_SIGNS.CONTEXT);
  if (unnamedIsSafe) return;
  for (const [name, pattern] of Object.entries(PLATFORM_SIGNS)) checkSign(name, process.env[name], pattern);
  unnamedIsSafe = true;
}

function checkSign(name: string, value: string | undefined, pattern: RegExp): void {
  if (value && pattern.test(value) && process.env.TERCET_OWN_CLUSTER !== "true") {
    const fix = "set TERCET_PREVIEW to a name for it, or TERCET_OWN_CLUSTER=true if production has another cluster";
    throw new Error(`${name} is ${value}, and this preview would use production's topics: ${fix}`);
  }
}

/** Returns the start of a preview's topic names, as `tercet apply` derives it. */
export function previewPrefix(): string {
  const name = process.env.TERCET_PREVIEW;
  if (name === undefined) {
    checkUnnamed();
    return "";
  }
  if (!/^\S+$/.test(name)) {
    throw new Error("TERCET_PREVIEW is empty or has white space: name the preview, or unset it in production");
  }
  const escape = (text: string): string => Buffer.from(text).toString("hex").toUpperCase().replace(/../g, "_$&");
  return `preview__${name.replace(/[^A-Za-z0-9-]+/g, escape)}__`;
}

/** Returns a topic's name in the cluster, as a segment of a path. */
export function topicSegment(topic: string): string {
  if (typeof topic !== "string" || !topic) throw new TypeError("the topic needs a name");
  return previewPrefix() + encodeURIComponent(topic);
}
