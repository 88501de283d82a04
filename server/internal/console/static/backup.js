// The cluster's last successful backup.

import { get } from "./api.js";
import { bytes, relative } from "./format.js";
import { badge, card, empty, facts, moment } from "./ui.js";

/**
 * server/api/backup.go defines it.
 * @typedef {object} BackupRecord
 * @property {string} id
 * @property {string} created
 * @property {string} node
 * @property {number} bytes
 * @property {boolean} encrypted
 * @property {string} destination
 */

// The threshold of tercet doctor and of the alert.
const overdueMs = 50 * 3600 * 1000;

/** Returns the card, or null if the node does not serve the record. */
export async function backupCard() {
  /** @type {{last?: BackupRecord} | null} */
  const response = await get("v1/backup/last").catch(() => null);
  if (!response) return null;
  const { last } = response;
  if (!last) return card("Last backup", null, empty("No backup of this cluster is recorded"));
  return card("Last backup", Date.now() - Date.parse(last.created) > overdueMs && badge("warn", "Overdue"), facts([
    ["Started", [moment(last.created), ` (${relative(last.created)})`]],
    ["ID", last.id],
    ["Destination", last.destination],
    ["Size", bytes(last.bytes)],
    ["Source node", last.node],
    ["Encrypted", last.encrypted ? "Yes" : "No"],
  ]));
}
