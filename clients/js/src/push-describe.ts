// Describes a pushed route's error. The text is shorter than a worker's, and the code is usually bundled.
import { readFile } from "node:fs/promises";
import { SourceMap } from "node:module";
import { relative } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import { LIBRARY_FILE, rootCause, shorten, stackFrames, summary } from "./describe.js";

/** What Tercet records of the header Tercet-Error. */
export const ERROR_BYTES_MAX = 200;

/**
 * Returns an error's message, its root cause and the application's first stack frame. A long part leaves room for the others.
 * The errors of `fetch` have no frames at all, so the stack of `route` stands in.
 */
export async function describeBriefly(error: unknown, route?: Error): Promise<string> {
  const root = rootCause(error);
  const frameless = error instanceof Error && !/^\s+at /m.test(error.stack ?? "");
  const frame = (await applicationFrame(error)) || (await applicationFrame(root)) || (frameless ? await applicationFrame(route) : "");
  const place = frame && ` (at ${frame.length > 60 ? "…" : ""}${frame.slice(-60)})`;
  const message = summarize(error);
  const room = ERROR_BYTES_MAX - Buffer.byteLength(place);
  const cause = root === error ? "" : shorten(`; cause: ${summarize(root)}`, Math.max(room >> 1, room - Buffer.byteLength(message)));
  return shorten(message, room - Buffer.byteLength(cause)) + cause + place;
}

export function summarize(error: unknown): string {
  const { name = "Error", message } = Object(error);
  return summary(typeof message === "string" ? `${name}: ${message}` : error);
}

/** Returns the first file and line of a stack whose source is in the application. */
async function applicationFrame(error: unknown): Promise<string> {
  for (const { path, line: row, column } of stackFrames(error)) {
    let url = URL.canParse(path) && path.includes("://") ? new URL(path) : pathToFileURL(path);
    let line = row;
    const entry = (await sourceMap(url))?.findEntry(line - 1, column - 1);
    if (entry && "originalSource" in entry && entry.originalSource) {
      url = new URL(entry.originalSource.replace(/^\w+:\/\/\/?\[project\]/, "project:"), url);
      line = entry.originalLine + 1;
    }
    const file = url.protocol === "file:" ? relative(".", fileURLToPath(url)) : url.pathname.slice(1);
    if (!LIBRARY_FILE.test(file)) return `${file}:${line}`;
  }
  return "";
}

const sourceMaps = new Map<string, Promise<SourceMap | null>>();

/** Reads the map that a build leaves beside a file. Next.js does not apply it to an error's stack. */
function sourceMap(file: URL): Promise<SourceMap | null> {
  const map =
    sourceMaps.get(file.href) ??
    readFile(/* turbopackIgnore: true */ new URL(`${file.href}.map`), "utf8")
      .then((text) => new SourceMap(JSON.parse(text)))
      .catch(() => null);
  if (process.env.NODE_ENV === "production") sourceMaps.set(file.href, map); // in development, the files change
  return map;
}
