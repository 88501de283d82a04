// A suspect is a message whose leases keep expiring, so that it may be what kills its workers.
import { randomInt } from "node:crypto";
import type { Delivery } from "./receive.js";

/** From this many expired leases, every message is a suspect. */
export const SUSPECT_FROM = 2;
/** With this many, it becomes a dead letter. */
export const CULPRIT_FROM = 5;
export const CULPRIT_REASON = `its worker ended each time: ${CULPRIT_FROM} leases in a row expired without a result`;
const POSTPONE_SECONDS_MAX = 10;
/** A message that runs alone waits at most this long for the running jobs. */
export const OTHERS_WAIT_SECONDS_MAX = 10;

/** Reports whether one more expired lease would make the message a dead letter. */
export function runsAlone({ expiredLeases }: Delivery): boolean {
  return expiredLeases === CULPRIT_FROM - 1;
}

/** A suspect with one expired lease is on its last delivery, and the job that ended its worker may be no suspect yet. */
function excludes(message: Delivery, other: Delivery): boolean {
  return message.suspect && other.expiredLeases >= Math.min(message.expiredLeases, SUSPECT_FROM);
}

export function mayRunTogether(a: Delivery, b: Delivery): boolean {
  return !excludes(a, b) && !excludes(b, a);
}

/** A second, doubling with each handoff. It is shortened at random by up to half, so that suspects return one by one. */
export function postponeSeconds({ handoffs }: Delivery): number {
  const seconds = Math.min(2 ** handoffs, POSTPONE_SECONDS_MAX);
  return seconds - randomInt((seconds >> 1) + 1);
}
