// The strokes that the page holds, drawn as SVG so that they look the same at every size.

import { byId, svgElement } from "../dom.js";
import { pathOf } from "./geometry.js";
import { WIDTHS, type Stroke } from "./stroke.js";

/**
 * The pen stops at this many strokes. If a member publishes more, the earliest are dropped. It is a quarter of
 * the 8,192 values that a neighbor lists for a newcomer, because deletions count there too.
 */
export const STROKES_MAX = 2_000;

interface Drawn {
  key: string;
  stroke: Stroke;
  path: SVGPathElement;
}

export class Picture {
  #layer = byId<SVGGElement>("strokes");
  #byKey = new Map<string, Drawn>();
  // Invariant: sorted by time and key, like the layer's children.
  #ordered: Drawn[] = [];
  #onResized: () => void;

  /** `onResized` is called when the number of strokes may have changed. */
  constructor(onResized: () => void) {
    this.#onResized = onResized;
  }

  /** Sets the stroke of a key, or removes it. */
  set(key: string, stroke: Stroke | undefined): void {
    const drawn = this.#byKey.get(key);
    if (drawn && drawn.stroke.time === stroke?.time) {
      drawn.stroke = stroke;
      return draw(drawn.path, stroke);
    }
    if (drawn) this.#remove(drawn);
    if (stroke) this.#insert({ key, stroke, path: svgElement("path") });
    if (this.size > STROKES_MAX) this.#remove(this.#ordered[0]!);
    this.#onResized();
  }

  get(key: string): Stroke | undefined {
    return this.#byKey.get(key)?.stroke;
  }

  keys(matches: (stroke: Stroke) => boolean = () => true): string[] {
    return this.#ordered.filter(({ stroke }) => matches(stroke)).map(({ key }) => key);
  }

  get size(): number {
    return this.#ordered.length;
  }

  /** Returns a time that puts a new stroke on top, even if another member's clock is ahead. */
  nextTime(): number {
    const top = this.#ordered.at(-1)?.stroke.time ?? 0;
    return Math.min(Math.max(Date.now(), top + 1), Number.MAX_SAFE_INTEGER);
  }

  #insert(drawn: Drawn): void {
    const isBelow = ({ key, stroke: { time } }: Drawn) =>
      time < drawn.stroke.time || (time === drawn.stroke.time && key < drawn.key);
    const index = this.#ordered.findLastIndex(isBelow) + 1;
    draw(drawn.path, drawn.stroke);
    this.#layer.insertBefore(drawn.path, this.#ordered[index]?.path ?? null);
    this.#ordered.splice(index, 0, drawn);
    this.#byKey.set(drawn.key, drawn);
  }

  #remove(drawn: Drawn): void {
    drawn.path.remove();
    this.#ordered.splice(this.#ordered.indexOf(drawn), 1);
    this.#byKey.delete(drawn.key);
  }
}

export function draw(path: SVGPathElement, { color, width, points }: Stroke): void {
  path.setAttribute("class", `ink-${color}`);
  path.setAttribute("stroke-width", String(WIDTHS[width]));
  path.setAttribute("d", pathOf(points));
}
