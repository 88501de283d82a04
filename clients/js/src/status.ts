// What the cluster reports of one message.
export const STATES = ["delayed", "ready", "leased", "waiting", "parked", "acknowledged", "cancelled", "lost", "replaced"] as const;

export type Status = {
  /** "unknown" if the cluster no longer has the message, or cannot tell what the group did with it. */
  state: (typeof STATES)[number] | "unknown";
  deliveries: number;
  lastError?: string;
  /** The earliest error, if that is another. */
  firstError?: string;
};

export type Found = {
  topic: string;
  /** A JSON body parsed, a text as a string, and any other as a Buffer. It is undefined above 1 MiB, and if the message was replaced. */
  payload: unknown;
  /** The message's status in each group of its topic. */
  groups: Record<string, Status>;
};
