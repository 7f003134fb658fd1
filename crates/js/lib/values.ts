// The values that a mesh returns. `src/values.rs` writes them.

/** Text, which is sent as UTF-8, or bytes. */
export type Payload = string | ArrayBuffer | ArrayBufferView;

export type LogLevel = "off" | "error" | "warn" | "info";

/** Options of a call that may wait indefinitely. */
export interface Abortable {
  /** Ends the wait, which then throws the signal's reason. */
  signal?: AbortSignal;
}

/** A range of one publisher's messages that the node has given up on. */
export interface Gap {
  type: "gap";
  description: string;
  channel: string;
  sender: string;
  senderName: string;
  epoch: number;
  first: number;
  last: number;
  reason: "gone" | "filtered" | "timed_out" | "too_large" | "too_much";
  untrusted: boolean;
  damaged: boolean;
  /** The message is sealed, and is invalid or its key was not found. */
  undecryptable: boolean;
}

/** Items were dropped, because the subscription was read too slowly. */
export interface Lagged {
  type: "lagged";
  description: string;
  count: number;
}

/** Messages may be missing, and the node cannot identify them. */
export interface Incomplete {
  type: "incomplete";
  description: string;
  channel: string | null;
  reason: string;
}

export type LossReport = Gap | Lagged | Incomplete;

export interface Member {
  /** The member's public key, as 64 hex digits. */
  nodeId: string;
  /** The name that the member chose. It may be empty, and need not be unique. */
  name: string;
  status: "alive" | "left" | "failed";
  metadata: Uint8Array;
  suspended: boolean;
  /** Whether it is this node. */
  own: boolean;
  /** Whether it stores messages on disk. */
  archive: boolean;
  /** Whether it may sleep at any time, as every page does. */
  intermittent: boolean;
  /** The URL through which pages can join at this member. */
  websocketUrl: string | null;
  /** What it may do, in the form of `Mesh.rights`. */
  rights: string;
}

export interface MeshEvent {
  /** Later releases may add types. */
  type:
    | "online"
    | "offline"
    | "member_up"
    | "member_changed"
    | "member_down"
    | "expelled"
    | "members_known"
    | "neighbor_up"
    | "neighbor_down"
    | "refused"
    | "unreachable"
    | "resolver_failed"
    | "resolver_recovered"
    | "ticket_revoked"
    | "paused"
    | "lagged"
    | "left"
    | (string & {});
  /** A line for people. It may contain names that other members chose. */
  description: string;
  /** The member or neighbor that the event is about. */
  nodeId: string | null;
  name: string | null;
  /** For `member_down` it is `left`, `failed` or `expelled`. For `refused` it is a `JoinErrorReason` or `temporary`. */
  reason: string | null;
  /** Set for `member_up` and `member_changed`. */
  metadata: Uint8Array | null;
}

export interface Status {
  /** Whether the node has a neighbor. */
  online: boolean;
  /** The number of live members, including this node. */
  members: number;
  /** The number of relays through which other members can reach this node. */
  relays: number;
  /** `rtt` is the round-trip time in milliseconds. */
  neighbors: { nodeId: string; path: string; rtt: number }[];
  /** The last result of each resolver. Both `error` and `found` are `null` before its first answer. */
  resolvers: { resolver: string; error: string | null; found: number | null }[];
}

/** Counters since the join, except for `retainedBytes` and `queueBytes`, which are current sizes. */
export interface Stats {
  published: number;
  delivered: number;
  duplicates: number;
  forwarded: number;
  repairs: number;
  gaps: number;
  retainedBytes: number;
  bytesIn: number;
  bytesOut: number;
  queueBytes: number;
}

/** Where a node keeps its key, its cursors and the members' URLs. A `Map` qualifies. */
export interface Storage {
  get(name: string): string | undefined;
  set(name: string, value: string): unknown;
}

/** The library's settings by name, such as `{ max_message: "8MB" }`. A number counts bytes or milliseconds. */
export type Settings = Record<string, string | number | boolean>;
