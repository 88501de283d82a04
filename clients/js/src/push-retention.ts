// Chooses the retention of a delayed message that names none.
import { previewPrefix } from "./config.js";
import { addHeader, DELAY, RETENTION } from "./outgoing.js";
import type { Outgoing } from "./outgoing.js";
import { callTercet } from "./push-transport.js";

type TopicSettings = { retentionDefaultSeconds?: number; retentionMaxSeconds?: number };

const HOUR = 3600;
const DAY = 24 * HOUR;

/** Keeps a delayed message for a day after it is due, or as long as the topic allows. It never shortens the topic's default. */
export function addRetention(topic: string, messages: Outgoing[]): Promise<void> | undefined {
  const delayed = messages.filter(({ headers }) => Number(headers[DELAY]) > 0 && headers[RETENTION] === undefined);
  if (delayed.length === 0) return undefined;
  return topicSettings(previewPrefix() + topic).then((settings) => {
    if (settings) delayed.forEach((message) => outlastDelay(message, settings));
  });
}

function outlastDelay(message: Outgoing, settings: TopicSettings): void {
  const delay = Number(message.headers[DELAY]);
  const usual = settings.retentionDefaultSeconds || DAY;
  const limit = settings.retentionMaxSeconds || 7 * DAY;
  const afterDelay = limit > 7 * DAY && delay >= Math.max(usual, DAY) ? usual : Math.min(usual, HOUR);
  const seconds = Math.min(delay + DAY, limit);
  if (seconds > Math.max(usual, delay + afterDelay)) addHeader(message, RETENTION, String(seconds));
}

const topics = new Map<string, Promise<TopicSettings | null>>();

/** Caches a topic's settings for a minute, and returns null if they are unknown. A transient failure is not cached. */
function topicSettings(topic: string): Promise<TopicSettings | null> {
  let settings = topics.get(topic);
  if (!settings) {
    settings = readTopicSettings(topic);
    topics.set(topic, settings);
    const forget = () => topics.delete(topic);
    settings.then(() => setTimeout(forget, 60_000).unref(), forget);
  }
  return settings.catch(() => null);
}

/** A topic that does not exist yet has the defaults. A token with only the scope publish may read only its retention. */
async function readTopicSettings(topic: string): Promise<TopicSettings | null> {
  const path = `/v1/topics/${encodeURIComponent(topic)}`;
  const whole = await callTercet(path);
  const denied = whole.status === 403;
  const response = denied ? await callTercet(`${path}/retention`) : whole;
  const body = JSON.parse(await response.text());
  if (response.ok) return denied ? body : body.settings;
  if (body.code === "topic_not_found") return {};
  if (response.status === 403) return null;
  throw new Error(`cannot read topic ${topic}: HTTP ${response.status}`);
}
