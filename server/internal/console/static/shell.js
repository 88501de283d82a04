// Commands that the reader may paste into a shell. The quoting is that of package shell in Go.

/**
 * @param {string} escaped a percent-encoded name, which keeps the bytes that are not UTF-8
 * @returns {string}
 */
function word(escaped) {
  const bytes = Uint8Array.from(escaped.match(/%..|./g) ?? [], (s) => (s.length > 1 ? parseInt(s.slice(1), 16) : s.charCodeAt(0)));
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  if (/^[\w./:,@+-]+$/.test(text)) return text;
  if (!/(?! )[\p{C}\p{Z}\ufffd]/u.test(text)) return `'${text.replaceAll("'", "'\\''")}'`;
  const octal = Array.from(bytes, (b) => String.fromCharCode(b).replace(/[^ -~]|['\\]/, `\\${b.toString(8).padStart(3, "0")}`));
  return `$'${octal.join("")}'`;
}

/**
 * Returns a command line, or nothing if a name has a NUL byte, which no argument can hold.
 * @param {string} name such as "tercet send"
 * @param {string[]} operands percent-encoded
 * @param {string[]} [flags] and their values, percent-encoded
 * @returns {string | undefined}
 */
export function commandLine(name, operands, flags = []) {
  const words = operands.some((operand) => operand.startsWith("-")) ? [...flags, "--", ...operands] : [...operands, ...flags];
  return words.some((w) => w.includes("%00")) ? undefined : [name, ...words.map(word)].join(" ");
}

/**
 * Splits a sentence at the commands that it has between backticks. They get the odd indexes.
 * A backtick within quotes belongs to a name.
 * @param {string} text
 * @returns {string[]}
 */
export const splitCommands = (text) => text.split(/`((?:tercet|valkey-cli|systemctl) (?:'[^']*'|\\.|[^`'\\])+)`/);

/** The commands that connect to no cluster. */
const offline = /^tercet (?:server|dev|init|setup|context|wal|valkey|cluster (?:recover|renew)|backup (?!create))/;

/**
 * Makes a command act on the cluster that serves this page. The reader's current context may be another.
 * @param {string} line
 * @returns {string}
 */
export function forThisCluster(line) {
  const words = Array.from(line.match(/(?:'[^']*'|\\.|[^ '\\])+/g) ?? []);
  const end = words.includes("--") ? words.indexOf("--") : words.length;
  if (words[0] !== "tercet" || offline.test(line) || words.slice(0, end).includes("--server")) return line;
  words.splice(end, 0, "--server", word(encodeURIComponent(location.origin)));
  return words.join(" ");
}

/**
 * Puts backticks around a command that ends a hint, as in "then run tercet cluster finalize".
 * @param {string} text
 * @returns {string}
 */
export const markLastCommand = (text) => text.replace(/(: |run )(tercet(?: [\w-]+){1,4})$/, "$1`$2`");
