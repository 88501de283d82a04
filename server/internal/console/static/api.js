// Calls the node's HTTP API. The token travels in the Authorization header and never in a cookie, so a request that another site
// triggers carries no credentials.

const tokenKey = "tercet-token";
const readTimeoutMs = 8000;

export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no response
   * @param {{error: string, code?: string, hint?: string, outcome?: string}} body
   */
  constructor(status, body) {
    super(body.error);
    this.status = status;
    this.code = body.code ?? "";
    this.hint = body.hint ?? "";
    this.outcomeUnknown = body.outcome === "unknown";
  }
}

export const token = () => sessionStorage.getItem(tokenKey) ?? "";

/** @param {string} value the empty string forgets the token */
export const setToken = (value) => sessionStorage.setItem(tokenKey, value);

/**
 * @template T
 * @param {string} method
 * @param {string} path relative to the console's address
 * @param {{body?: string, headers?: Record<string, string>}} [options]
 * @returns {Promise<T>}
 */
export async function request(method, path, { body, headers = {} } = {}) {
  // A browser would resolve these as directories, and the request would reach another topic or group.
  if (/\/(\.|%2e){1,2}(\/|$)/i.test(path.split("?")[0] ?? "")) {
    throw new ApiError(400, { error: "A browser cannot address a topic or group named . or ..", hint: "Use the tercet command." });
  }
  const read = method === "GET";
  const init = new Request(path, {
    method,
    body,
    headers: token() ? { ...headers, Authorization: `Bearer ${token()}` } : headers,
    signal: read ? AbortSignal.timeout(readTimeoutMs) : null,
  });
  let response, text;
  try {
    response = await fetch(init);
    text = await response.text();
  } catch {
    throw new ApiError(0, { error: "The node does not respond.", outcome: read ? "none" : "unknown" });
  }
  const json = response.headers.get("Content-Type")?.startsWith("application/json") ? JSON.parse(text) : null;
  if (response.ok) return json;
  // Without an error document the response is a proxy's.
  throw new ApiError(response.status, json ?? { error: `HTTP ${response.status} ${response.statusText}`, outcome: read ? "none" : "unknown" });
}

/**
 * @template T
 * @param {string} path
 * @param {Record<string, string | number | boolean | null | undefined>} [query] empty values are left out
 * @returns {Promise<T>}
 */
export function get(path, query = {}) {
  const pairs = Object.entries(query).filter(([, value]) => value !== "" && value !== null && value !== undefined);
  const search = new URLSearchParams(pairs.map(([name, value]) => [name, String(value)])).toString();
  return request("GET", search ? path + (path.includes("?") ? "&" : "?") + search : path);
}

/**
 * Reads from /v1/topics or /v1/job-queues. Without a leader it asks for this node's copy, and while a cell is down for what the others have.
 * @template T
 * @param {Route} route
 * @param {string} path
 * @param {Parameters<typeof get>[1]} [query]
 * @returns {Promise<T>}
 */
export const read = (route, path, query = {}) => get(path, { ...query, stale: route.status.serving && route.status.cells?.allUp !== false ? null : true });

/**
 * @template T
 * @param {string} method
 * @param {string} path
 * @param {object} [body]
 * @returns {Promise<T>}
 */
export const change = (method, path, body = {}) =>
  request(method, path, method === "DELETE" ? {} : { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } });

/**
 * The path of a topic or group, both below /v1 and in the console's own URLs.
 * @param {{topicPath: string, groupPath?: string}} row
 */
export const pathOf = (row) => `topics/${row.topicPath}${row.groupPath ? `/groups/${row.groupPath}` : ""}`;

/**
 * Reads one group with its topic.
 * @param {string} topicPath
 * @param {string} groupPath
 */
export async function getGroup(topicPath, groupPath) {
  /** @type {TopicDetail} */
  const detail = await get(`v1/console/topics/${topicPath}?group=${groupPath}`);
  return { detail, group: /** @type {GroupDetail} */ (detail.groups[0]) };
}
