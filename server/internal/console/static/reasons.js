// Groups dead letters by why they failed.

/** @type {Record<string, string>} */
const labels = { lease_expired: "Lease expired", released: "Failed", rejected: "Rejected", max_deliveries: "Claimed too often", expired: "Out of time" };

/** @param {string | undefined} reason */
export const reasonLabel = (reason) => labels[reason ?? ""] ?? "Unknown";

/** @param {RegExp} pattern in lower case */
const inAnyCase = (pattern) => new RegExp(pattern.source.replace(/(?<!\\)[a-z]/g, (letter) => `[${letter}${letter.toUpperCase()}]`));

/** Text whose digits tell causes apart: a status or error code, or the name of an exception. */
const codes = [
  inAnyCase(/\b(?:http(?:\/[\d.]+)?(?:[ _]?(?:error|response|status))?|status(?:[ _]?code)?|errno|(?:exit|error|response|with) code|signal)["':= ]+\d{1,3}\b/),
  inAnyCase(/\b(?:returned|failed:|error:?|smtp|responded(?: with)?) [45]\d\d\b/),
  /\b[45]\d\d (?:Bad|Unauthorized|Forbidden|Not|Conflict|Too|Internal|Service|Gateway|Client|Server)\b/,
  /\b[A-Z]\w*(?:Error|Exception)\b/,
];
/** Text that differs between messages: a UUID, an email address, a hexadecimal ID, a number, or a word with a digit. */
const values = [
  /[\da-fA-F]{8}(?:-[\da-fA-F]{4}){3}-[\da-fA-F]{12}/,
  /(?<![\w.+-])[\w.+-]+@[\w-]+(?:\.[\w-]+)+/,
  /\b[\da-fA-F]{12,}\b/,
  /#?(?<![A-Za-z])[A-Za-z]*\d(?:[.,]\d|[A-Za-z\d])*/,
];
/** @param {RegExp[]} patterns */
const anyOf = (patterns) => patterns.map((pattern) => pattern.source).join("|");
const codeOrValue = new RegExp(`(${anyOf(codes)})|${anyOf(values)}`, "g");

/**
 * The last error without what differs between messages that failed alike.
 * @param {DeadLetter} letter
 */
export const errorPattern = (letter) => (letter.lastError ?? "").replace(codeOrValue, (_, code) => code ?? "#");

/** @param {DeadLetter} letter */
export const causeOf = (letter) => `${letter.reason ?? ""}:${errorPattern(letter)}`;

/**
 * Returns the causes, most frequent first.
 * @param {DeadLetter[]} letters
 */
export function byCause(letters) {
  /** @type {Map<string, {cause: string, first: DeadLetter, count: number, latest: string}>} */
  const causes = new Map();
  for (const letter of letters) {
    const cause = causeOf(letter);
    const entry = causes.get(cause) ?? { cause, first: letter, count: 0, latest: "" };
    entry.count++;
    if (letter.parkedAt > entry.latest) entry.latest = letter.parkedAt;
    causes.set(cause, entry);
  }
  return [...causes.values()].sort((a, b) => b.count - a.count);
}
