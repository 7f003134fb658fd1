/**
 * @file The graph's labels, as HTML over its canvas.
 *
 * They keep their size at any zoom, and a changing rate does not redraw the canvas. Labels are
 * placed in order of importance, and one that finds no room is left out until the user zooms in.
 */

import { byId, create, setAttribute, setText } from "./dom.js";
import { byteRate, milliseconds } from "./format.js";
import { nodeSize } from "./graph-style.js";
import { KeyedList } from "./keyed-list.js";
import { LabelPlacer } from "./label-placer.js";
import { SPACING } from "./layout.js";
import {
  hasProblem,
  linkId,
  linkRate,
  otherEnd,
  partitionName,
  stateText,
  urgency,
} from "./mesh.js";

/** Every member is named once members are this many pixels apart. */
const NAMES_FROM_SPACING = 56;
/** Every link is labeled in a mesh of up to nine fully connected members. */
const LABELED_LINKS_MAX = 36;
/** With more links than this, their labels have only the round-trip time. */
const DETAILED_LINKS_MAX = 21;

/**
 * @typedef {object} Scene In screen pixels.
 * @property {number} width
 * @property {number} height
 * @property {number} zoom
 * @property {Map<string, Point>} positions
 * @property {(Box & { partition: number })[]} regions
 */

export class GraphLabels {
  #list = new KeyedList(byId("graph-labels"), (label) => label.key, createRow);

  /**
   * @param {Mesh} mesh
   * @param {Focus} focus
   * @param {Scene} scene
   */
  render(mesh, { selected, matches }, scene) {
    const { positions, zoom } = scene;
    const small = mesh.links.length <= LABELED_LINKS_MAX;
    const roomy = zoom * SPACING >= NAMES_FROM_SPACING;
    const center = mesh.members.get(selected ?? "");
    const picked = new Set([
      ...(center?.links.flatMap(({ a, b }) => [a, b]) ?? []),
      ...(matches ?? []),
    ]);
    const members = [...mesh.members.values()]
      .sort((a, b) => Number(b === center) - Number(a === center) || urgency(a) - urgency(b))
      .flatMap((member) => {
        const at = positions.get(member.node);
        const important =
          small ||
          member === center ||
          picked.has(member.node) ||
          hasProblem(member) ||
          member.archive ||
          member.observer;
        const size = Math.max(nodeSize(zoom), important ? 14 : 0);
        return at ? [{ member, important, box: { ...at, width: size, height: size } }] : [];
      });
    const placer = new LabelPlacer(scene, members);

    for (const region of scene.regions) {
      const title = partitionName(region.partition);
      placer.inCorner({ key: title, className: "region", tone: "", title, detail: "" }, region);
    }
    const named = members.filter(({ important }) => important);
    if (roomy && !center && !matches) named.push(...members.filter(({ important }) => !important));
    for (const { member, important, box } of named) {
      // In a ring all links point inward, so the outside is free.
      const side =
        small && box.y < meanHeightOfNeighbors(member, positions) - 1 ? "above" : "below";
      placer.beside(memberLabel(member, member === center, small), box, side, important);
    }
    const links = center && (small || roomy) ? center.links : small ? mesh.links : [];
    for (const link of links) {
      const [a, b] = [positions.get(link.a), positions.get(link.b)];
      if (a && b) placer.along(linkLabel(link, links.length <= DETAILED_LINKS_MAX), a, b);
    }
    this.#list.render(placer.placed);
  }
}

/** @type {(member: MemberView, selected: boolean, small: boolean) => Label} */
function memberLabel(member, selected, small) {
  const { node, label, state, observer } = member;
  const role = observer && small ? "observer" : member.archive ? "archive" : "";
  return {
    key: node,
    className: selected || small || hasProblem(member) ? "strong" : "",
    tone: state,
    title: label,
    detail: state === "ok" || (state === "pending" && !small) ? role : stateText(member),
  };
}

/** @type {(link: Link, detailed: boolean) => Label} */
function linkLabel(link, detailed) {
  const path = detailed && link.path !== "direct" ? ` ${link.path}` : "";
  const rate = linkRate(link);
  return {
    key: linkId(link),
    className: "link",
    tone: link.congested ? "congested" : link.path,
    title: milliseconds(link.rtt_ms) + path,
    detail: link.congested ? "congested" : detailed && rate !== null ? byteRate(rate) : "",
  };
}

/** @returns {Row<Label & Box>} */
function createRow() {
  const [title, detail] = [create("div", "text"), create("div", "text")];
  const element = create("div", "", title, detail);
  return {
    element,
    update(label) {
      setAttribute(element, "class", `label ${label.className}`);
      setAttribute(element, "data-tone", label.tone);
      setText(title, label.title);
      setText(detail, label.detail);
      element.style.left = `${Math.round(label.x)}px`;
      element.style.top = `${Math.round(label.y - label.height / 2)}px`;
      element.style.maxWidth = `${label.width}px`;
    },
  };
}

/** @type {(member: MemberView, positions: Map<string, Point>) => number} */
function meanHeightOfNeighbors({ node, links }, positions) {
  const heights = links.flatMap((link) => positions.get(otherEnd(link, node))?.y ?? []);
  return heights.reduce((mean, y) => mean + y / heights.length, 0);
}
