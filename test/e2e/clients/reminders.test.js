// Tests the example's reminders on a cluster with its manifest. TestJavaScriptPage runs it in a copy of the example.
import assert from "node:assert/strict";
import { test } from "node:test";
import { cancelReminder, setReminder } from "./reminders.js";

const DAY = 86_400_000;
const order = { id: 7, email: "ada@example.com" };
const inDays = (days) => new Date(Date.now() + days * DAY);
const read = (path) => fetch(`${process.env.TERCET_URL}/v1/topics/emails/messages${path}`).then((reply) => reply.json());

/** Returns the days until each waiting reminder. */
async function waiting() {
  const { messages } = await read("?state=delayed");
  const timelines = await Promise.all(messages.map(({ messageId }) => read(`/${messageId}`)));
  return timelines.map(({ visibleAt }) => Math.round((Date.parse(visibleAt) - Date.now()) / DAY));
}

test("a reminder is moved from 2 days to 9, cancelled, and set again", async () => {
  const first = await setReminder(order, inDays(2));
  assert.deepEqual(await waiting(), [2]);
  const moved = await setReminder(order, inDays(9));
  assert.deepEqual([await cancelReminder(first), await waiting()], [false, [9]]);
  assert.deepEqual([await cancelReminder(moved), await waiting()], [true, []]);
  await setReminder(order, inDays(14));
  assert.deepEqual(await waiting(), [14]);
});
