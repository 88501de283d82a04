// Removes the fields that a schema drops from a JSON value, where the schema's result cannot be stored in its place.
// Standard Schema does not describe a schema, so this watches what it reads, and tries it without fields.

type Fields = Record<string, unknown>;

const isObject = (value: unknown): value is Fields => typeof value === "object" && value !== null;
const child = (value: unknown, key: string): unknown => (isObject(value) && Object.hasOwn(value, key) ? value[key] : undefined);

/** Returns a value with the fields that only the schema's result has, such as a generated ID. */
export function withAdded(given: unknown, result: unknown): unknown {
  if (Array.isArray(given)) return given.map((item, i) => withAdded(item, child(result, String(i))));
  if (!isObject(given) || !isObject(result) || Array.isArray(result)) return given;
  const own = Object.entries(given).map(([key, value]) => [key, withAdded(value, child(result, key))]);
  return { ...result, ...Object.fromEntries(own) };
}

/** Returns a JSON text's value without the fields that a validation does not read. */
export async function withoutUnread(json: string, validate: (value: unknown) => Promise<unknown>): Promise<unknown> {
  const read = new Map<string, Set<PropertyKey>>();
  function watch(value: unknown, path: string): unknown {
    if (!isObject(value)) return value;
    for (const key of Object.keys(value)) value[key] = watch(value[key], `${path}/${JSON.stringify(key)}`);
    if (Array.isArray(value)) return value;
    const keys = new Set<PropertyKey>();
    read.set(path, keys);
    return new Proxy(value, {
      get: (target, key) => (keys.add(key), Reflect.get(target, key)),
      has: (target, key) => (keys.add(key), Reflect.has(target, key)),
      getOwnPropertyDescriptor: (target, key) => (keys.add(key), Reflect.getOwnPropertyDescriptor(target, key)),
      ownKeys: (target) => Reflect.ownKeys(target).map((key) => (keys.add(key), key)),
    });
  }
  function prune(value: unknown, path: string): unknown {
    if (!isObject(value)) return value;
    const kept = Object.entries(value).filter(([key]) => read.get(path)?.has(key) ?? true);
    const fields = kept.map(([key, item]) => [key, prune(item, `${path}/${JSON.stringify(key)}`)] as const);
    return Array.isArray(value) ? fields.map(([, item]) => item) : Object.fromEntries(fields);
  }
  // Looking through the result reads the objects that the schema has passed on as they are, unless it hides them.
  if (hidesState(await validate(watch(JSON.parse(json), "")))) read.forEach((keys, path) => keys.size === 0 && read.delete(path));
  return prune(JSON.parse(json), "");
}

/**
 * Removes the fields that the result lacks, and without which `isSame` still holds. A field of all items of an array
 * is one attempt.
 */
export async function withoutDiscarded(given: unknown, result: unknown, isSame: (value: unknown) => Promise<boolean>): Promise<unknown> {
  const values = new Set(partsOf(result));
  const paths = new Set<string>();
  function without(value: unknown, made: unknown, path: string, removed: string): unknown {
    if (Array.isArray(value)) return value.map((item, i) => without(item, child(made, String(i)), path, removed));
    if (!isObject(value)) return value;
    return Object.fromEntries(Object.entries(value).flatMap(([key, item]) => {
      const at = `${path}/${JSON.stringify(key)}`;
      // A value that the result has under another name is needed, even if a default happens to equal it now.
      if (!(isObject(made) && key in made) && !values.has(item)) {
        paths.add(at);
        if (at === removed) return [];
      }
      return [[key, without(item, child(made, key), at, removed)]];
    }));
  }
  without(given, result, "", "");
  for (const path of paths) {
    const smaller = without(given, result, "", path);
    if (await isSame(smaller)) given = smaller;
  }
  return given;
}

/** Returns a value and everything in it. */
function partsOf(value: unknown): unknown[] {
  const parts = new Set([value]);
  for (const part of parts) {
    if (part instanceof Map || part instanceof Set) for (const entry of part) parts.add(entry);
    else if (isObject(part) && !ArrayBuffer.isView(part)) for (const item of Object.values(part)) parts.add(item);
  }
  return [...parts];
}

/** Reports whether a comparison cannot see what a value holds, as in a closure or a class with private fields. */
export function hidesState(result: unknown): boolean {
  return partsOf(result).some((part) => {
    if (!isObject(part)) return typeof part === "function";
    if (Array.isArray(part) || part instanceof Date || part instanceof Map || part instanceof Set) return false;
    const isPlain = Object.getPrototypeOf(Object.getPrototypeOf(part) ?? Object.prototype) === null;
    return !isPlain && Object.keys(part).length === 0;
  });
}
