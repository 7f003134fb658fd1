/** @file Derives what the views show from a topology: states, labels and each member's links. */

import { memberName } from "./format.js";

/**
 * The text of each state, most urgent first.
 * @type {Record<State, string>}
 */
const STATES = {
  failed: "failed",
  unreachable: "no answer",
  slow: "slow",
  suspended: "suspended",
  left: "left",
  "no-data": "no data",
  pending: "pending",
  ok: "OK",
};
const URGENCY = Object.keys(STATES);

const collator = new Intl.Collator("en", { numeric: true });

/**
 * @param {Topology} topology
 * @returns {Mesh}
 */
export function meshOf(topology) {
  /** @type {Map<string, MemberView>} */
  const members = new Map();
  /** @type {Map<string, number>} */
  const uses = new Map();
  for (const member of topology.members) {
    const label = memberName(member.name, member.node);
    const observer = member.node === topology.observer;
    const state = stateOf(member);
    uses.set(label, (uses.get(label) ?? 0) + 1);
    members.set(member.node, { ...member, label, state, observer, links: [], rtt_ms: null });
  }
  const links = topology.links.filter((link) => members.has(link.a) && members.has(link.b));
  for (const link of links) {
    members.get(link.a)?.links.push(link);
    members.get(link.b)?.links.push(link);
  }
  for (const member of members.values()) {
    if (uses.get(member.label) !== 1) member.label += ` (${member.node.slice(0, 6)})`;
    const times = member.links.map((link) => link.rtt_ms).sort((a, b) => a - b);
    member.rtt_ms = times[Math.floor(times.length / 2)] ?? null;
  }
  return { ...topology, members, links };
}

/** @type {(member: Member) => State} */
function stateOf({ status, data, slow }) {
  if (status !== "alive") return status;
  if (data === "unreachable") return data;
  if (slow !== null) return "slow";
  return data === "unsupported" || data === "disabled" ? "no-data" : data;
}

/** @type {(member: MemberView) => string} */
export function stateText(member) {
  return member.state === "ok" && isCutOff(member)
    ? partitionName(member.partition ?? 0)
    : STATES[member.state];
}

/**
 * Whether a member is in another partition than the observer.
 * @type {(member: MemberView) => boolean}
 */
export const isCutOff = ({ partition }) => partition !== null && partition > 0;

/** @type {(partition: number) => string} */
export const partitionName = (partition) => `partition ${partition + 1}`;

/**
 * Why a member is in its state or has no data; empty if there is nothing to explain.
 * @type {(member: MemberView) => string}
 */
export function explanation({ status, data, slow }) {
  if (status === "failed") return "It stopped without leaving the mesh.";
  if (status === "left") return "It left the mesh.";
  if (status === "suspended") return "It closed its links but is still a member.";
  const aboutData = {
    ok: "",
    pending: "Waiting for its first report.",
    unsupported: "No data: it runs a version without diagnostics.",
    disabled: "No data: its diagnostics are turned off.",
    unreachable: "It does not answer diagnostics requests, and may have crashed.",
  }[data];
  return slow === null ? aboutData : `Slow: ${slow}. ${aboutData}`.trim();
}

/** @type {(member: MemberView) => boolean} */
export const hasProblem = ({ state }) => ["failed", "unreachable", "slow"].includes(state);

/**
 * Archives and members that need attention. An archive and its member count once.
 * @type {(mesh: Mesh) => number}
 */
export function countProblems({ archives, members }) {
  const counted = archives.filter(({ problem }) => problem).map(({ node }) => node);
  const others = [...members.values()].filter(
    (member) => (hasProblem(member) || isCutOff(member)) && !counted.includes(member.node),
  );
  return counted.length + others.length;
}

/** @type {(member: MemberView) => boolean} */
export const isPresent = ({ status }) => status === "alive" || status === "suspended";

/**
 * A sort key that puts problems first, then members in other partitions.
 * @type {(member: MemberView) => number}
 */
export function urgency(member) {
  const rank = URGENCY.indexOf(member.state);
  return isCutOff(member) ? Math.min(rank, URGENCY.indexOf("slow") + 0.5) : rank;
}

/** @type {(a: MemberView, b: MemberView) => number} */
export const byLabel = (a, b) => collator.compare(a.label, b.label);

/** @type {(link: Link) => string} */
export const linkId = (link) => `${link.a}-${link.b}`;

/** @type {(link: Link, id: string) => string} */
export const otherEnd = (link, id) => (link.a === id ? link.b : link.a);

/**
 * Bytes/s in both directions, or null if neither is known.
 * @type {(link: Link) => number | null}
 */
export function linkRate({ a_to_b, b_to_a }) {
  return a_to_b === null && b_to_a === null ? null : (a_to_b ?? 0) + (b_to_a ?? 0);
}

/**
 * The ids of the members that match a search, or null for an empty search.
 * @param {Mesh} mesh
 * @param {string} search
 * @returns {Set<string> | null}
 */
export function findMembers(mesh, search) {
  const query = search.trim().toLowerCase();
  if (!query) return null;
  const found = [...mesh.members.values()].filter(
    (member) =>
      member.node.startsWith(query) ||
      [member.label, stateText(member), member.archive ? "archive" : "", ...member.addresses].some(
        (text) => text.toLowerCase().includes(query),
      ),
  );
  return new Set(found.map((member) => member.node));
}
