// Formats numbers, sizes and times.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const dateTime = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });

/** @param {number} n */
export const count = (n) => whole.format(n);

/** @param {number} n */
export const rounded = (n) => (n < 10 ? short : whole).format(n);

/** @param {number} perSecond */
export const rate = (perSecond) => `${rounded(perSecond)}/s`;

/**
 * @param {number} n
 * @param {string} noun
 */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds <= 0) return "0 s";
  if (seconds < 0.9995) return `${rounded(seconds * 1000)} ms`;
  if (seconds < 59.5) return `${rounded(seconds)} s`;
  const s = Math.round(seconds);
  /** @type {(large: number, largeUnit: string, small: number, smallUnit: string) => string} */
  const pair = (large, largeUnit, small, smallUnit) => {
    const rest = Math.floor((s % large) / small);
    return `${count(Math.floor(s / large))} ${largeUnit}${rest ? ` ${rest} ${smallUnit}` : ""}`;
  };
  if (s < 3600) return pair(60, "min", 1, "s");
  return s < 86400 ? pair(3600, "h", 60, "min") : pair(86400, "d", 3600, "h");
}

/** @param {number} n */
export function bytes(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(n, 1)) / 10), units.length - 1);
  return `${rounded(n / 1024 ** power)} ${units[power]}`;
}

/** @param {string | number} at */
export const time = (at) => dateTime.format(new Date(at));

/** @param {string | number} at */
export function relative(at) {
  const seconds = Math.round((Date.now() - new Date(at).getTime()) / 1000);
  if (seconds === 0) return "now";
  return seconds > 0 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
}

/** @type {Record<string, string>} */
const escaped = { __: "_", _S: "/", _D: "." };
/** The hexadecimal codes are those of the printable characters that have no shorter form. */
const routeGroup = /^([A-Za-z\d-]|_[_SD]|_(2[\dA-C]|3[A-F]|40|5[B-E]|60|7[B-E]|(?!AD)[ABCEF][\dA-F]))+_D([jt]sx?|[cm][jt]s)$/;

/**
 * Returns the file of the route that a group is named after, or else the group's name. It follows routefile.Label in Go.
 * @param {string} [group]
 */
export const groupLabel = (group = "") =>
  (routeGroup.test(group) ? group.replace(/_([_SD]|..)/g, (code, hex) => escaped[code] ?? String.fromCharCode(parseInt(hex, 16))) : group);

/**
 * Turns an API message into a sentence. A command at its start or end stays as it is.
 * @param {string} text
 */
export const sentence = (text) =>
  text && text.replace(/^(?!tercet )./, (first) => first.toUpperCase()) + (/\.$|(^| )tercet /.test(text) ? "" : ".");
