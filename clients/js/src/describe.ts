// Turns a handler's error into the text that Tercet records with the message.
import { relative } from "node:path";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";

/** Matches the files that are not the application's: those of Node.js, of packages, and of a copy of this client. */
export const LIBRARY_FILE = /^node:|node_modules[\\/]|lib[\\/]tercet([\\/][\w-]+)?\.\w+$/;

export type StackFrame = { path: string; line: number; column: number };

/** Returns the error, its root cause and the application's first stack frame, within Tercet's limit of 1 KiB. */
export function describe(error: unknown): string {
  const root = rootCause(error);
  const cause = root === error ? "" : `; cause: ${shorten(summary(root), 300)}`;
  const [frame] = [...stackFrames(error), ...stackFrames(root)];
  return shorten(summary(error), 500) + cause + (frame ? ` (at ${shorten(place(frame), 180)})` : "");
}

export function rootCause(error: unknown): unknown {
  let root = error;
  for (let depth = 0; depth < 10; depth++) root = Object(root).cause ?? Object(root).errors?.[0] ?? root;
  return root;
}

export function summary(error: unknown): string {
  const value = error instanceof Error ? `${error.name}: ${error.message}` : error;
  return (typeof value === "string" ? value : inspect(value)).replace(/\s+/g, " ");
}

export function shorten(text: string, bytes: number): string {
  const encoded = Buffer.from(text);
  return encoded.length <= bytes ? encoded.toString() : encoded.toString("utf8", 0, bytes - 3).replace(/\uFFFD?$/, "…");
}

/** Returns the frames of a stack that are in the application. */
export function stackFrames(error: unknown): StackFrame[] {
  return String(Object(error).stack).split("\n").flatMap((text) => {
    const [, path, line, column] = /^\s+at (?:async )?(?:.*? \()?(.+):(\d+):(\d+)\)?$/.exec(text) ?? [];
    return !path || LIBRARY_FILE.test(path) ? [] : { path, line: Number(line), column: Number(column) };
  });
}

function place({ path, line }: StackFrame): string {
  try {
    return `${relative(".", path.startsWith("file:") ? fileURLToPath(path) : path)}:${line}`;
  } catch {
    return `${path}:${line}`; // the stack is from another machine, or the working directory is gone
  }
}
