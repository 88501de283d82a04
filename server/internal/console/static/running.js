// What a group's handlers are working on.

import { h } from "./dom.js";
import { count, duration, plural } from "./format.js";
import { messageLink } from "./location.js";
import { card, facts, notice } from "./ui.js";

/**
 * Says why a group is stalled.
 * @param {GroupDetail} group
 */
export function stalledNotice(group) {
  if (group.inflight === 0) {
    return notice("bad", "This group is stalled.",
      "It has ready messages and has received none for a minute. Check that its consumers are running.");
  }
  const fix = group.oldestRunning?.valkey
    ? "Find what the consumer waits for. If it is gone, claim its messages with `XAUTOCLAIM`."
    : "Find what the handler waits for, give it a time limit, and restart its process. More workers help only if the job normally takes this long.";
  return notice("bad", "This group's handlers seem to hang.",
    `They hold ${plural(group.inflight, "message")} and have finished none for a minute. ${fix}`);
}

/**
 * @param {GroupDetail} group
 * @param {boolean} mayOpen whether the token may read the message
 */
export function runningCard({ oldestRunning: m, topicPath }, mayOpen) {
  return m && card("Oldest running message", null, facts([
    ["Message", mayOpen ? h("a", { class: "mono", href: messageLink(topicPath, m.messageId) }, m.messageId) : m.messageId],
    ["Running for", duration(m.seconds)],
    ["Consumer", m.consumer || "unknown"],
    ["Delivery", count(m.deliveries)],
  ]));
}
