// The URL's fragment holds the view: #/path?query.

export function current() {
  const [path = "", query = ""] = location.hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  return { path, query: new URLSearchParams(query) };
}

/**
 * Returns the link to the current view with other parameters. An empty value removes one.
 * @param {Record<string, string | number | null>} changes
 */
export function withQuery(changes) {
  const { path, query } = current();
  for (const [name, value] of Object.entries(changes)) {
    if (value === null || value === "") query.delete(name);
    else query.set(name, String(value));
  }
  return `#/${path}${query.size ? `?${query}` : ""}`;
}

/** Loads the current view again. */
export const refresh = () => dispatchEvent(new Event("refresh"));

/** @param {string} link */
export function go(link) {
  if (location.hash === link) refresh();
  else location.hash = link;
}

/**
 * @param {string} topicPath
 * @param {string} id
 */
export const messageLink = (topicPath, id) => `#/topics/${topicPath}/messages/${encodeURIComponent(id)}`;

/**
 * The link to the jobs of a framework's queue.
 * @param {string} queue
 * @param {number} db
 * @param {string} [state]
 */
export const queueLink = (queue, db, state) => `#/jobs/list?${new URLSearchParams({ queue, db: String(db), ...(state && { state }) })}`;

/**
 * @param {Row} row
 * @returns {[string, string][]}
 */
export const crumbsOf = (row) => [["Topics", "#/topics"], [row.topic, `#/topics/${row.topicPath}`]];
