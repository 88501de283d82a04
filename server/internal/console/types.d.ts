// The JSON documents that the console reads. The Go types in this package and in server/wire define them.

type GroupState = "no_groups" | "empty" | "keeping_up" | "draining" | "steady" | "rate_limited" | "partly_paused" | "paused" | "growing" | "stalled";

interface Figures {
  held?: number;
  initialDelaySeconds?: number;
  rateLimited?: boolean;
  ready: number;
  delayed: number;
  inflight: number;
  retrying: number;
  dead: number;
  lost: number;
  publishRate: number;
  ackRate: number;
  oldestSeconds: number;
  secondsToDrain: number | null;
  state: GroupState;
}

interface Row extends Figures {
  topic: string;
  topicPath: string;
  group?: string;
  groupPath?: string;
  paused: boolean;
  published: number;
  storedBytes?: number;
  groups: number;
}

interface List {
  total: number;
  rows: Row[];
}

interface GroupDetail extends Row {
  group: string;
  groupPath: string;
  expiring: number | null;
  oldestOffset: number;
  oldestRunning?: { messageId: string; consumer: string; valkey: boolean; deliveries: number; seconds: number };
  consumerCount: number;
  consumers?: { name: string; protocol: string; inflight: number; idleSeconds: number }[];
}

/** The parts of GET /v1/topics/{topic}/groups/{group} that the group's page shows. */
interface StoredGroup {
  settings: Settings;
  ownSettings?: Settings;
  subscriptionSettings?: Settings;
  lostByReason?: Record<string, number>;
  cancelled?: number;
  rateLimited?: boolean;
}

interface KeySettings {
  paused?: boolean;
  pausedUntil?: string;
  rate?: string;
  burst?: number;
  concurrency?: number;
}

interface GroupKey {
  key: string;
  state: "active" | "limited" | "failing" | "paused" | "blocked";
  ready: number;
  inflight: number;
  returned: number;
  parked?: number;
  messageId: string;
  oldestAt?: string;
  expiresAt?: string;
  deliveryCount: number;
  nextAt?: string;
  lastError?: string;
  settings?: KeySettings;
  partial?: boolean;
}

interface TopicDetail {
  topic: Row;
  total: number;
  groups: GroupDetail[];
  may: { publish: boolean; receive: boolean; admin: boolean };
  now: number;
  parts?: TopicPart[];
}

interface TopicPart {
  cell: number;
  firstOffset: number;
  nextOffset: number;
  oldestOffset: number;
  newestAt: number;
}

interface CellNode {
  id: string;
  zone: string;
  http: string;
  version?: string;
  leader?: boolean;
}

interface InstallationCell {
  id: number;
  state: "active" | "draining" | "joining";
  up: boolean;
  level: number;
  nodes: CellNode[];
  load: { cpu: number; disk: number; logBytesPerSecond: number };
  openTopics: number;
  drainingTopics: number;
}

interface Cells {
  self: number;
  detached?: boolean;
  cells: InstallationCell[];
  balancer: { enabled: boolean; cpu: number; disk: number; logBytesPerSecond: number; windowSeconds: number };
  notes: { cell: number; topic?: string; reason: string; at: string }[] | null;
}

interface TopicRoute {
  topic: string;
  open: number[];
  draining: number[];
  home: number;
  keys: "home" | "idempotency" | "hashed";
  pinned: boolean;
  changing?: boolean;
  reason?: string;
  changedAt?: string;
  shares?: { cell: number; up: boolean; stored: number; delayed: number }[];
}

interface TopicRoutes {
  routes: TopicRoute[];
  next?: string;
}

interface Overview {
  totals: Figures;
  topics: number;
  groups: number;
  attention: List;
  busiest: List;
  findings?: Finding[];
  findingsTotal: number;
  valkey?: ValkeyTraffic & { keys: number };
}

interface Finding {
  check: string;
  status: "ok" | "warn" | "fail";
  message: string;
  fix?: string;
  link: string;
}

interface Status {
  node: string;
  version: string;
  token: string;
  observe: boolean;
  publish: boolean;
  cluster: boolean;
  admin: boolean;
  subscriptions: boolean;
  serving: boolean;
  /** Absent in a single cluster. */
  cells?: { self: number; active: number[]; allUp: boolean };
  health: { level: "ok" | "warning" | "degraded" | "critical"; summary: string; detail: string; link?: string; consequence?: string };
}

interface ScheduleSpec {
  topic: string;
  cron: string;
  timezone: string;
  missed: string;
  body?: string;
  contentType: string;
  headers?: Record<string, string>;
  messageKey?: string;
  deploymentId?: string;
  retentionSeconds?: number;
  source?: string;
}

interface Schedule extends ScheduleSpec {
  name: string;
  paused: boolean;
  state: "active" | "paused" | "failing";
  error?: string;
  next: string[];
  lastDue?: string;
  warnings?: string[];
  change?: "created" | "changed" | "unchanged";
}

interface Point {
  at: number;
  commandRate?: number;
  publishRate: number;
  ackRate: number;
  backlog: number;
  oldestSeconds: number;
}

interface Series {
  from: number;
  to: number;
  points: Point[];
  charts: Record<string, { svg: string; left: number; right: number }>;
}

interface Member {
  id: string;
  zone: string;
  role: string;
  http: string;
  inSync: boolean;
  reachable: boolean;
  slowDisk?: string;
  lag: number | null;
  report: {
    version: string;
    problem?: string;
    appliedIndex: number;
    uptimeSeconds: number;
    diskFree: number;
    diskReserve: number;
    fsync: { count: number; meanSeconds: number; p99Seconds: number };
    killable: boolean;
  } | null;
}

interface ScrubPass {
  finishedAt?: string;
  bytes: number;
  damaged: number;
  problem?: string;
}

interface NodeScrub {
  id: string;
  error?: string;
  current?: ScrubPass;
  last?: ScrubPass;
  damagedPacks?: string[];
  repairs?: { kind: string; at: string; file: string; source?: string; detail?: string }[];
}

interface Cluster {
  clusterId: string;
  term: number;
  durability: string;
  featureLevel: number;
  nodes: Member[];
  elections: { at: number; term: number; leader: string }[];
}

type Settings = Record<string, unknown>;

interface StoredTopic {
  firstOffset: number;
  nextOffset: number;
  storedBytes?: number;
  settings: Settings;
}

interface Message {
  visibleAt?: string;
  expiresAt?: string;
  messageId: string;
  offset: number;
  timestamp: string;
  contentType: string;
  bytes: number;
  body?: string;
  deploymentId?: string;
}

/** The parameters by which the API selects dead letters. An empty one selects all. */
type DeadLetterFilter = { error: string; key: string };

interface DeadLetter extends Message {
  deliveries: number;
  parkedAt: string;
  reason?: string;
  lastError?: string;
  firstError?: string;
}

interface MessagePage<T> {
  messages: T[];
  next: number;
  after?: string;
  searched?: number;
}

interface GroupTimeline {
  group: string;
  groupPath?: string;
  state: string;
  deliveries: number;
  consumer?: string;
  by?: string;
  leasedAt?: string;
  leasedUntil?: string;
  nextAt?: string;
  parkedAt?: string;
  reason?: string;
  lastError?: string;
  firstError?: string;
  redrivenAt?: string;
  endedAt?: string;
}

interface Timeline {
  messageId: string;
  topic: string;
  state: string;
  duplicateOf?: string;
  replacedBy?: string;
  replacedAt?: string;
  offset: number;
  publishedAt: string;
  visibleAt?: string;
  expiresAt?: string;
  contentType: string;
  deploymentId?: string;
  headers?: Record<string, string>;
  bytes: number;
  crc32c: string;
  groups: GroupTimeline[];
}

interface Remainder {
  subscriptionId: string;
  topic: string;
  consumerGroup: string;
  delayed: number;
  ready: number;
  unsettled: number;
  parked: number;
}

interface Deployment {
  deploymentId: string;
  application?: string;
  state?: "active" | "retiring" | "retired";
  retiring?: boolean;
  groups: Remainder[];
  unrouted?: Remainder[];
}

interface Subscription {
  retiring?: boolean;
  id: string;
  topic: string;
  consumerGroup: string;
  url: string;
  deploymentId?: string;
  maxConcurrency?: number;
  initialDelaySeconds?: number;
  paused?: boolean;
  state?: {
    state: string;
    blockedReason?: string;
    breaker: string;
    openSince?: string;
    nextProbe?: string;
    inflight: number;
    limit: number;
    stalled: number;
    topics: number;
    succeeded: number;
    recentRequests?: number;
    recentFailed?: number;
    failed: number;
    lastError?: string;
  firstError?: string;
    lastErrorAt?: string;
    recentErrors?: { error: string; at: string; count: number }[];
    lastPushAt?: string;
  };
}

interface ValkeyClient {
  address: string;
  name: string;
  user: string;
  library: string;
  libraryVersion: string;
  protocol: number;
  lastCommand: string;
  db: number;
  blocked: boolean;
  ageSeconds: number;
  idleSeconds: number;
}

interface ValkeyRefusal {
  command: string;
  calls: number;
  remedy: string;
}

interface ValkeyTraffic {
  commandRate: number;
  connections: number;
  busiest: { command: string; rate: number }[] | null;
  missing: string[] | null;
}

interface Valkey {
  keys: number;
  traffic: ValkeyTraffic;
  databases: { db: number; keys: number }[];
  nodes: {
    id: string;
    address: string;
    error?: string;
    activity: {
      connections: number;
      clients: ValkeyClient[] | null;
      unsupported: Record<string, number> | null;
      refused: ValkeyRefusal[] | null;
      requires: { tls: boolean; clientCertificate: boolean; password: boolean; user: boolean };
    } | null;
  }[];
}

interface Key {
  name: string;
  path: string;
  type: string;
  ttlSeconds: number | null;
  length: number | null;
  readable: boolean;
}

interface Keys {
  keys: Key[];
  next: string;
}

/** The start of a string in base64, and the size of all of it. */
interface Cell {
  body: string;
  bytes: number;
}

interface KeyValue extends Key {
  text: Cell | null;
  rows: { cells: Cell[]; omitted?: number }[];
  next: string;
}

// What the console's own modules pass to each other.

type Child = Node | string | null | undefined | false | Child[];

type Tone = "good" | "info" | "warn" | "bad" | "muted";

interface Route {
  /** The variable segments of the path, still percent-encoded. */
  args: string[];
  query: URLSearchParams;
  status: Status;
}

interface Column<T> {
  title: string;
  cell: (row: T) => Child;
  /** The server's sort key, if the column has one. */
  sort?: string;
  /** Class names: "num" aligns right, "wide" hides the column on a phone. */
  class?: string;
}

interface Window {
  trustedTypes?: { createPolicy(name: string, rules: { createHTML(text: string): string }): { createHTML(text: string): string } };
}

interface JobQueue {
  framework: string;
  db: number;
  name?: string;
  paused: boolean;
  waiting?: number;
  running?: number;
  delayed?: number;
  failed?: number;
  oldestSeconds?: number;
  oldestIsMinimum?: boolean;
  overdue?: number;
}

interface JobRefusal {
  reason: string;
  command: string;
}

interface FrameworkJob {
  id: string;
  state: string;
  name?: string;
  arguments?: string;
  attempts?: number;
  createdAt?: string;
  dueAt?: string;
  startedAt?: string;
  failedAt?: string;
  error?: string;
  stack?: string;
  truncated?: boolean;
  refusal?: JobRefusal;
}

interface JobPage {
  jobs?: FrameworkJob[];
  examined: number;
  unreadable?: number;
  matched: number;
  retried?: number;
  refused?: number;
  refusal?: JobRefusal;
  total: number;
  first?: string;
  next?: string;
  note?: string;
}

/** The sum of a search's steps so far. */
interface JobSearch extends Required<Pick<JobPage, "jobs" | "examined" | "unreadable" | "matched" | "retried" | "refused" | "total">> {
  running: boolean;
  error?: unknown;
  start?: JobPage;
  refusal?: JobRefusal;
  next?: string;
}

interface JobQueues {
  partial?: boolean;
  namesHidden?: boolean;
  total: number;
  totals: { waiting: number; running: number; delayed: number; failed: number };
  queues: JobQueue[];
}
