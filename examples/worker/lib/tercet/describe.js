// Turns a handler's error into the text that Tercet records with the message. Written by `tercet init`.
import { relative } from "node:path";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";

// describe returns the error, its root cause and the application's first stack frame, within Tercet's limit of 1 KiB.
/** @type {(error: unknown) => string} */
export function describe(error) {
  let root = error;
  for (let depth = 0; depth < 10; depth++) root = Object(root).cause ?? Object(root).errors?.[0] ?? root;
  const cause = root === error ? "" : `; cause: ${summary(root, 300)}`;
  const frame = applicationFrame(error) || applicationFrame(root);
  return summary(error, 500) + cause + (frame && ` (at ${summary(frame, 180)})`);
}

/** @type {(error: unknown, bytes: number) => string} */
function summary(error, bytes) {
  const value = error instanceof Error ? `${error.name}: ${error.message}` : error;
  const text = Buffer.from((typeof value === "string" ? value : inspect(value)).replace(/\s+/g, " "));
  return text.length <= bytes ? text.toString() : text.toString("utf8", 0, bytes).replace(/\uFFFD?$/, "…");
}

// applicationFrame returns the first file and line of a stack that is not in Node.js, a package or this folder.
/** @type {(error: unknown) => string} */
function applicationFrame(error) {
  for (const text of String(Object(error).stack).split("\n")) {
    const [, path, line] = /^\s+at (?:async )?(?:.*? \()?(.+):(\d+):\d+\)?$/.exec(text) ?? [];
    if (!path || /^node:|node_modules[\\/]|lib[\\/]tercet[\\/]\w+\.\w+$/.test(path)) continue;
    try {
      return `${relative(".", path.startsWith("file:") ? fileURLToPath(path) : path)}:${line}`;
    } catch {
      return `${path}:${line}`; // the stack is from another machine, or the working directory is gone
    }
  }
  return "";
}
