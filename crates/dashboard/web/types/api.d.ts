// The JSON that the dashboard server sends. Every string but ids and enums comes from other
// members of the mesh, and is untrusted.

/** One event of `api/updates`, sent every second. */
interface Update {
  /** Unix time in ms. */
  time: number;
  demo: boolean;
  topology: Topology;
  groups: GroupList;
  /** By name. */
  mqtt: MqttListener[];
  roster: RosterList;
  /** At most 256, by name. */
  channels: Channel[];
  /** Messages/s in channels beyond those. */
  other_channels_rate: number;
  /** Messages that the dashboard read too slowly to count. */
  dropped: number;
  /** New events, oldest first. The first update of a connection repeats the last 200. */
  events: MeshEvent[];
  /** Like `events`, but a sample: at most 20 per channel and 200 in all. */
  messages: Message[];
}

interface Topology {
  mesh: string;
  /** The id of the dashboard's own member. */
  observer: string;
  size: number;
  /** If false, `members` is a sample of at most 512 and `size` is an estimate. */
  complete: boolean;
  partitions: number;
  members: Member[];
  links: Link[];
  archives: Archive[];
}

interface Member {
  /** 64 hex digits. */
  node: string;
  /** May be empty, and is not unique. */
  name: string;
  /** Members that failed or left stay for 5 s, without links. */
  status: "alive" | "suspended" | "failed" | "left";
  archive: boolean;
  /** "all", or a list such as "publish:sensors/7/# read:cmd/7/#". */
  rights: string;
  addresses: string[];
  /** 0 is the observer's partition; null if unknown. */
  partition: number | null;
  data: "ok" | "pending" | "unsupported" | "disabled" | "unreachable";
  /** Why the member counts as slow. */
  slow: string | null;
  /** Null unless `data` is "ok". */
  diagnostics: Diagnostics | null;
}

interface Diagnostics {
  version: string;
  published: number;
  delivered: number;
  gaps: number;
  dropped: number;
  backlog_bytes: number;
  queue_bytes: number;
  retained_bytes: number;
  /** Per second; null until two reports have arrived. */
  rates: { published: number; delivered: number; bytes_in: number; bytes_out: number } | null;
}

interface Link {
  a: string;
  b: string;
  rtt_ms: number;
  path: "direct" | "punched" | "relayed";
  /** Bytes/s. */
  a_to_b: number | null;
  b_to_a: number | null;
  queue_bytes: number;
  congested: boolean;
}

interface Channel {
  name: string;
  rate: number;
  byte_rate: number;
  /** Totals since the dashboard started; `gaps` counts lost messages. */
  messages: number;
  gaps: number;
  publishers: number;
}

interface MeshEvent {
  id: number;
  time: number;
  kind:
    | "joined"
    | "left"
    | "failed"
    | "partitioned"
    | "healed"
    | "slow"
    | "gap"
    | "archive"
    | "offline"
    | "online"
    | "notice";
  node: string | null;
  text: string;
}

interface Message {
  id: number;
  time: number;
  channel: string;
  from: string;
  name: string;
  key: string;
  size: number;
  /** The first 512 bytes; hex digits if `binary`. */
  text: string;
  binary: boolean;
  truncated: boolean;
}

interface Archive {
  /** 16 hex digits; null for release 0.2.0. */
  store: string | null;
  /** The member that runs it or last did, which may no longer be in `members`. */
  node: string;
  name: string;
  problem: "absent" | "unreachable" | "failing" | "damaged" | null;
  report: ArchiveReport | null;
}

interface ArchiveReport {
  rules: ArchiveRule[];
  omitted_rules: number;
  bytes: number;
  bytes_max: number;
  disk_bytes: number;
  free_bytes: number | null;
  messages: number;
  values: number;
  damage_count: number;
  damaged_messages: number;
  damaged_values: number;
  unidentified_loss: boolean;
  failure: "io" | "full" | "corrupt" | null;
  lag_ms: number;
}

interface ArchiveRule {
  /** Null for all channels. */
  pattern: string | null;
  bytes: number;
  bytes_max: number;
  age_max_ms: number | null;
}

/** Everybody that was enrolled; empty in a mesh without member files. */
interface RosterList {
  /** At most 256, with those first that need an operator. */
  listed: Enrolled[];
  omitted: number;
  /** How many are about to expire. */
  expiring: number;
}

interface Enrolled {
  name: string;
  rights: string;
  /** The members other than the owner whose expulsion also expels it. */
  inviters: string[];
  /** In ms since 1970. */
  expires: number;
  standing: "valid" | "expiring" | "expired" | "inviter_expelled" | "expelled";
  owner: boolean;
  online: boolean;
}

/** A running MQTT listener, with its counters since it started. */
interface MqttListener {
  node: string;
  name: string;
  endpoints: string[];
  clients: number;
  sessions: number;
  received: number;
  sent: number;
  lost: number;
}

/** The result of the last successful query of the consumer groups. */
interface GroupList {
  /** At most 256, by name and channel. */
  listed: Group[];
  omitted: number;
  /** Why the last query failed. */
  error: string | null;
}

interface Group {
  name: string;
  channel: string;
  /** Whether `channel` is a pattern. */
  pattern: boolean;
  /** A lower bound unless `backlog_exact`. */
  backlog: number;
  backlog_exact: boolean;
  workers: GroupWorker[];
  acknowledged: number;
  retries: number;
  dead_letters: number;
  dead_letter_channel: string;
  lost: number;
}

interface GroupWorker {
  node: string;
  name: string;
  running: number;
}

/** The answer of `api/history`. */
interface HistoryPage {
  /** At most 500. A message's `time` is its publisher's. */
  rows: HistoryRow[];
  warnings: string[];
  truncated: boolean;
  timed_out: boolean;
}

type HistoryRow = ({ kind: "message" } & Message) | { kind: "gap"; channel: string; text: string };
