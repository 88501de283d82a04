import { createPostgresBackend, setDefaultBackendFactory } from "bullmq";

/**
 * Selects BullMQ's backend by the scheme of a URL, and returns the option `connection`. A Postgres URL has the size of each pool in `max`.
 *
 * @param {string} url
 * @returns {object}
 */
export function connectTo(url) {
  const { protocol, searchParams } = new URL(url);
  if (protocol !== "postgres:") return { url };
  setDefaultBackendFactory(createPostgresBackend);
  return { connectionString: url, max: Number(searchParams.get("max")), migrate: true, idleTimeoutMillis: 0 };
}
