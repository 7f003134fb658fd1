/** @file Finds room for the graph's labels, first come first served. All in screen pixels. */

import { create } from "./dom.js";

/** As in graph.css. */
const [FONT_SIZE, LINE_HEIGHT, PADDING] = [11, 14, 3];
const WIDTH_MAX = 150;
/** Between a label and its member, or the edge of its region. */
const GAP = 4;
/** Where along its link a label may go, in order of preference. */
const ALONG_LINK = [0.5, 0.42, 0.58, 0.34, 0.66, 0.26, 0.74, 0.18, 0.82];

const ruler = create("canvas").getContext("2d");
if (ruler) ruler.font = `600 ${FONT_SIZE}px ${getComputedStyle(document.body).fontFamily}`;

export class LabelPlacer {
  /** @type {(Label & Box)[]} */
  #placed = [];
  #view;
  #members;

  /**
   * @param {{ width: number, height: number }} view
   * @param {{ box: Box, important: boolean }[]} members No label covers an important one.
   */
  constructor(view, members) {
    this.#view = view;
    this.#members = members;
  }

  /**
   * @param {Label} label
   * @param {Box} region
   */
  inCorner(label, { x, y, width, height }) {
    const size = measure(label);
    const spot = { x: x + (size.width - width) / 2 + GAP, y: y + (size.height - height) / 2 + GAP };
    this.#place({ ...label, ...size }, [spot], true);
  }

  /**
   * @param {Label} label
   * @param {Box} member
   * @param {"above" | "below"} preferred
   * @param {boolean} mayCover Whether the label may cover ordinary members.
   */
  beside(label, { x, y, width, height }, preferred, mayCover) {
    if (!this.#isInView({ x, y, width: 0, height: 0 })) return;
    const size = measure(label);
    const dx = (width + size.width) / 2 + GAP;
    const dy = ((height + size.height) / 2 + GAP) * (preferred === "above" ? -1 : 1);
    const spots = [
      { x, y: y + dy },
      { x, y: y - dy },
      { x: x + dx, y },
      { x: x - dx, y },
    ];
    this.#place({ ...label, ...size }, spots, mayCover);
  }

  /**
   * @param {Label} label
   * @param {Point} a
   * @param {Point} b
   */
  along(label, a, b) {
    const spots = ALONG_LINK.map((t) => ({ x: a.x + (b.x - a.x) * t, y: a.y + (b.y - a.y) * t }));
    this.#place({ ...label, ...measure(label) }, spots, true);
  }

  /** The labels that found room. */
  get placed() {
    return this.#placed;
  }

  /**
   * @param {Label & { width: number, height: number }} label
   * @param {Point[]} spots In order of preference.
   * @param {boolean} mayCover
   */
  #place(label, spots, mayCover) {
    const free = spots
      .map((spot) => ({ ...label, ...spot }))
      .filter((box) => this.#isInView(box) && !this.#placed.some((other) => overlap(box, other)));
    /** @type {(box: Box) => { important: boolean }[]} */
    const covered = (box) => this.#members.filter((member) => overlap(box, member.box));
    const best =
      free.find((box) => covered(box).length === 0) ??
      free.find((box) => mayCover && !covered(box).some((member) => member.important));
    if (best) this.#placed.push(best);
  }

  /** @type {(box: Box) => boolean} */
  #isInView({ x, y, width, height }) {
    const view = this.#view;
    return (
      Math.abs(2 * x - view.width) + width <= view.width &&
      Math.abs(2 * y - view.height) + height <= view.height
    );
  }
}

/** @type {(label: Label) => { width: number, height: number }} */
function measure({ title, detail }) {
  const widths = [title, detail].map((text) => ruler?.measureText(text).width ?? WIDTH_MAX);
  // Rounded up to a step, so that a changing number seldom moves its label.
  const width = Math.min(WIDTH_MAX, 8 * Math.ceil((Math.max(...widths) + 2 * PADDING) / 8));
  return { width, height: LINE_HEIGHT * (detail ? 2 : 1) };
}

/** @type {(a: Box, b: Box) => boolean} */
function overlap(a, b) {
  return (
    2 * Math.abs(a.x - b.x) < a.width + b.width && 2 * Math.abs(a.y - b.y) < a.height + b.height
  );
}
