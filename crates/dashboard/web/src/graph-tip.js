/** @file The text of the graph's tooltips. */

import { create } from "./dom.js";
import { byteRate, bytes, milliseconds, plural } from "./format.js";
import { explanation, linkId, stateText } from "./mesh.js";

/**
 * @param {Mesh} mesh
 * @param {string} id Of a member or a link.
 * @returns {HTMLElement[]} Empty if it no longer exists.
 */
export function tipLines(mesh, id) {
  const member = mesh.members.get(id);
  const link = member ? undefined : mesh.links.find((candidate) => linkId(candidate) === id);
  const lines = member ? aboutMember(member) : link ? aboutLink(link, mesh) : [];
  return lines.filter(Boolean).map((line) => create("div", "body", line));
}

/** @type {(member: MemberView) => string[]} */
function aboutMember(member) {
  const rates = member.diagnostics?.rates;
  const rtt = member.rtt_ms === null ? "" : ` · median RTT ${milliseconds(member.rtt_ms)}`;
  return [
    member.label,
    `${stateText(member)} · ${plural(member.links.length, "link")}${rtt}`,
    rates ? `in ${byteRate(rates.bytes_in)} · out ${byteRate(rates.bytes_out)}` : "",
    explanation(member),
  ];
}

/** @type {(link: Link, mesh: Mesh) => string[]} */
function aboutLink(link, mesh) {
  const [a, b] = [link.a, link.b].map((id) => mesh.members.get(id)?.label);
  return [
    `${link.path} link · RTT ${milliseconds(link.rtt_ms)}`,
    `${byteRate(link.a_to_b)} from ${a}`,
    `${byteRate(link.b_to_a)} from ${b}`,
    link.congested ? `congested, ${bytes(link.queue_bytes)} queued` : "",
  ];
}
