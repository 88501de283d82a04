// Groups dead letters by why they failed.

/** @type {Record<string, string>} */
const labels = { lease_expired: "Lease expired", released: "Failed", rejected: "Rejected", max_deliveries: "Claimed too often", expired: "Out of time" };

/** @param {string | undefined} reason */
export const reasonLabel = (reason) => labels[reason ?? ""] ?? "Unknown";

/**
 * The last error without what differs between messages that failed alike: UUIDs, long hexadecimal IDs and numbers of four or more digits.
 * @param {DeadLetter} letter
 */
export const errorPattern = (letter) =>
  (letter.lastError ?? "").replace(/\b[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}\b|\b[\da-f]{12,}\b|\d{4,}/gi, "#");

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
