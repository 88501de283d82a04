// Reads the environment. The variables are read on use, so a build needs none.
//
//   TERCET_URL      the nodes' URLs, with commas between them; outside of production, `tercet dev` by default
//   TERCET_TOKEN    a token with the scope publish for a sender, and receive for a handler
//   TERCET_PREVIEW  in a preview, its name, which gives it topics of its own

let parsed: { list: string; urls: string[] } | undefined;

export function defaultURL(): string {
  return process.env.NODE_ENV === "production" ? "" : "http://127.0.0.1:7301";
}

export function nodeURLs(list: string = process.env.TERCET_URL ?? defaultURL()): string[] {
  if (parsed?.list === list) return parsed.urls;
  const urls = list.split(/[\s,]+/).filter(Boolean);
  if (urls.length === 0 || !urls.every((url) => /^https?:\/\//.test(url) && URL.canParse(url))) {
    throw new Error("set TERCET_URL to the nodes' URLs, such as https://q1.example.com:7300,https://q2.example.com:7300");
  }
  parsed = { list, urls: urls.map((url) => url.replace(/\/+$/, "")) };
  return parsed.urls;
}

export function token(): string {
  return process.env.TERCET_TOKEN?.trim() || "none";
}

/** Returns the start of a preview's topic names, as `tercet apply` derives it. */
export function previewPrefix(): string {
  const name = process.env.TERCET_PREVIEW;
  if (name === undefined) return "";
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
