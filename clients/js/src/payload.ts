// Converts between values and the bodies of messages. For a typed topic, a value arrives as it was sent or is refused.
import { isDeepStrictEqual } from "node:util";
import { hidesState, withAdded, withoutDiscarded, withoutUnread } from "./dropped.js";

type Issue = { readonly message: string; readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined };
type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** A schema of Zod, Valibot, ArkType or any other library that implements Standard Schema. */
export type Schema<Input = unknown, Output = Input> = {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
};

const utf8 = new TextDecoder("utf-8", { fatal: true });
const exactUTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function toJSON(payload: unknown): string {
  const body = JSON.stringify(payload);
  if (body === undefined) throw new TypeError("the payload cannot be written as JSON");
  return body;
}

export function fromJSON(body: Buffer, check?: (text: string) => void): unknown {
  try {
    const text = utf8.decode(body);
    const value = JSON.parse(text);
    check?.(text);
    return value;
  } catch (error) {
    throw Object.assign(new Error("the message cannot be read as JSON"), { cause: error });
  }
}

/**
 * Returns the body for a typed topic. The schema checks what the handler will get, which has been through JSON.
 * `storeValidated` is the topic's option.
 */
export function encode(schema: Schema | undefined, payload: unknown, storeValidated: boolean | undefined): string | Promise<string> {
  const given = toJSON(payload);
  if (!schema) {
    checkUnchanged(payload, undefined, false);
    return given;
  }
  return validate(schema, JSON.parse(given)).then(async (result) => {
    const body = storeValidated === false ? given : await bodyOfResult(schema, given, result, storeValidated === true);
    checkUnchanged(payload, result, storeValidated !== false);
    return body;
  });
}

/**
 * Returns the body that holds the schema's result. If the handler's validation would convert that again, it returns the
 * given values with the fields that the schema adds, and without those that it drops.
 */
async function bodyOfResult(schema: Schema, given: string, result: unknown, required: boolean): Promise<string> {
  async function checked(value: unknown, again: boolean): Promise<string> {
    const body = toJSON(value);
    if (body === given && !again) return body;
    if (!required && hidesState(result)) throw new TypeError("it cannot be compared");
    if (!isDeepStrictEqual(await validate(schema, JSON.parse(body)), result)) throw new TypeError("a second validation changes it");
    return body;
  }
  try {
    return await checked(result, required);
  } catch (cause) {
    const problem = "storeValidated needs a schema that accepts its own result as JSON, and leaves it as it is";
    if (required) throw new TypeError(`${problem}: ${Object(cause).message}`, { cause });
  }
  const isSame = (value: unknown): Promise<boolean> => checked(value, true).then(() => true, () => false);
  const completed = withAdded(JSON.parse(given), result);
  const body = (await isSame(completed)) ? toJSON(completed) : given;
  // A schema that cannot be watched, because it clones its input, reads all of it.
  const read = await withoutUnread(body, (value) => validate(schema, value)).catch(() => JSON.parse(body));
  return toJSON(await withoutDiscarded(read, result, isSame));
}

function checkUnchanged(payload: unknown, arrives: unknown, dropsFields: boolean): void {
  const change = findChange(payload, arrives, dropsFields);
  if (change) throw new TypeError(`payload${change}, which JSON would change; convert it, or let the topic's schema restore it`);
}

/** Returns the payload for a typed topic's handler. */
export function decode(schema: Schema | undefined, body: Buffer, contentType: string): unknown {
  const value = /^text\/plain\b/i.test(contentType) ? exactUTF8.decode(body) : fromJSON(body, checkIntegers);
  return schema ? validate(schema, value) : value;
}

async function validate(schema: Schema, value: unknown): Promise<unknown> {
  const result = await schema["~standard"].validate(value);
  if (!result.issues) return result.value;
  const problems = result.issues.slice(0, 5).map(({ path = [], message }) => {
    const keys = Array.from(path, (step) => `.${String(typeof step === "object" ? step.key : step)}`);
    return `payload${keys.join("")}: ${message}`;
  });
  throw new TypeError(`the message's JSON does not match the topic's schema: ${problems.join("; ")}`);
}

/** Describes the first part of a value that JSON cannot hold and the schema has not restored, such as ".at is Date". */
function findChange(sent: unknown, arrives: unknown, dropsFields: boolean): string {
  if (sent === null || typeof sent === "string" || typeof sent === "boolean" || Number.isFinite(sent)) return "";
  const fields = Object(sent);
  const type = Object.prototype.toString.call(sent).slice(8, -1);
  if ((type !== "Object" && type !== "Array") || typeof fields.toJSON === "function") {
    if (sent !== undefined && isDeepStrictEqual(sent, arrives)) return "";
    return ` is ${typeof sent === "number" || sent === undefined ? sent : `of type ${fields.constructor?.name ?? type}`}`;
  }
  for (const key of Array.isArray(sent) ? Array.from(sent.keys()) : Object.keys(fields)) {
    if (fields[key] === undefined && type === "Object") continue; // it reads the same as an absent field
    if (dropsFields && !(key in Object(arrives))) continue;
    const change = findChange(fields[key], (arrives as Record<string, unknown> | undefined)?.[key], dropsFields);
    if (change) return `.${key}${change}`;
  }
  return "";
}

/** Other languages have integers that JSON.parse would round in silence. */
function checkIntegers(json: string): void {
  if (!/\d\d\d\d\d\d\d\d{9}/.test(json)) return; // written out, because V8 then skips ahead
  for (const number of json.replace(/\\./g, "").replace(/"[^"]*"/g, "").match(/[\d.eE+-]{16,}/g) ?? []) {
    if (/^-?\d+$/.test(number) && String(Number(number)) !== number) {
      throw new RangeError(`JavaScript would round the integer ${number}; send it as a string`);
    }
  }
}
