// Shows a message's body as JSON, text or a hex dump.

import { h } from "./dom.js";

const hexBytesMax = 16 << 10;

/** @param {string} base64 */
export const decode = (base64) => Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));

/**
 * Returns the bytes as text, or undefined if they are binary.
 * @param {Uint8Array} data
 * @param {number} size of the whole; only data that is cut short may end in the middle of a character
 */
export function asText(data, size) {
  if (data.some((byte) => byte < 9 || (byte > 13 && byte < 32))) return undefined;
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(data, { stream: data.length < size });
  } catch {
    return undefined;
  }
}

/** @param {string} text */
export function isJSON(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Indents valid JSON token by token. Parsing and printing it would round large numbers and drop repeated keys.
 * @param {string} text
 * @returns {Child[]}
 */
export function jsonView(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
  let depth = 0;
  const newline = () => "\n" + "  ".repeat(Math.min(depth, 40));
  return tokens.map((token, i) => {
    switch (token) {
      case "{":
      case "[":
        depth++;
        return token + newline();
      case "}":
      case "]":
        depth--;
        return newline() + token;
      case ",":
        return token + newline();
      case ":":
        return ": ";
      default:
        return h("span", { class: tokens[i + 1] === ":" ? "json-key" : token.startsWith('"') ? "json-string" : "json-literal" }, token);
    }
  });
}

/** @param {Uint8Array} data */
export function hexView(data) {
  const lines = [];
  for (let at = 0; at < Math.min(data.length, hexBytesMax); at += 16) {
    const row = [...data.subarray(at, at + 16)];
    const hex = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const ascii = String.fromCharCode(...row.map((byte) => (byte >= 32 && byte < 127 ? byte : 46)));
    lines.push(`${at.toString(16).padStart(8, "0")}  ${hex.padEnd(47)}  ${ascii}`);
  }
  if (data.length > hexBytesMax) lines.push("… the dump ends after 16 KiB");
  return lines.join("\n");
}

/**
 * One line of a body, for a table.
 * @param {Message} message
 */
export function preview({ body, bytes }) {
  if (body === undefined) return h("span", { class: "muted" }, bytes === 0 ? "empty" : "large message");
  const text = asText(decode(body.slice(0, 200)), bytes);
  return text === undefined ? h("span", { class: "muted" }, "binary") : h("code", { class: "preview" }, text);
}
