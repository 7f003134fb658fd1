// The line that the user is drawing, and the earlier ones that can be undone.

import { byId } from "../dom.js";
import { randomId } from "../support.js";
import { STROKES_MAX, draw, type Picture } from "./picture.js";
import type { Replica } from "./replica.js";
import { LENGTH_MAX, POINTS_MAX, distance, lengthOf, type Point, type Stroke } from "./stroke.js";

/** The time between two updates of an unfinished stroke. Others see it grow smoothly. */
const UPDATE_INTERVAL_MS = 60;

/** Smaller movements, in board units, add no point. */
const STEP_MIN = 5;

/** The number of lines that can be undone. */
const UNDO_MAX = 200;

export type Nib = Pick<Stroke, "color" | "width">;

export class Pen {
  #picture: Picture;
  #replica: Replica;
  #path = byId<SVGPathElement>("draft");
  #draft: { key: string; stroke: Stroke & { points: Point[] } } | undefined;
  #timer: number | undefined;
  /** The keys of each of the user's lines, oldest first. */
  #lines: string[][] = [];

  constructor(picture: Picture, replica: Replica) {
    this.#picture = picture;
    this.#replica = replica;
  }

  down(point: Point, nib: Nib): void {
    if (this.#picture.size >= STROKES_MAX) return;
    this.#lines = [...this.#lines.slice(1 - UNDO_MAX), []];
    this.#begin(point, nib);
  }

  move(point: Point): void {
    if (!this.#draft) return;
    const { stroke } = this.#draft;
    const last = stroke.points.at(-1)!;
    if (distance(last, point) < STEP_MIN) return;
    if (stroke.points.length < POINTS_MAX && lengthOf([...stroke.points, point]) <= LENGTH_MAX) {
      stroke.points.push(point);
      return this.#show(stroke);
    }
    this.up();
    if (this.#picture.size >= STROKES_MAX) return;
    this.#begin(last, stroke);
    this.move(point);
  }

  up(): void {
    this.#publish();
    clearTimeout(this.#timer);
    this.#timer = this.#draft = undefined;
    this.#path.removeAttribute("d");
  }

  /** Deletes the user's last line that is still on the board. */
  undo(): void {
    this.up();
    const index = this.#lines.findLastIndex((keys) => this.#exists(keys));
    for (const key of this.#lines[index] ?? []) this.#replica.write(key, undefined);
  }

  get canUndo(): boolean {
    return this.#lines.some((keys) => this.#exists(keys));
  }

  #exists(keys: string[]): boolean {
    return keys.some((key) => this.#picture.get(key));
  }

  #begin(point: Point, { color, width }: Nib): void {
    const stroke = { time: this.#picture.nextTime(), color, width, points: [point] };
    this.#draft = { key: randomId(), stroke };
    this.#lines.at(-1)!.push(this.#draft.key);
    this.#show(stroke);
  }

  #show(stroke: Stroke): void {
    draw(this.#path, stroke);
    this.#timer ??= window.setTimeout(() => {
      this.#timer = undefined;
      // The buffer for messages that wait for the network is better spent on finished strokes.
      if (this.#replica.isOnline) this.#publish();
    }, UPDATE_INTERVAL_MS);
  }

  #publish(): void {
    if (!this.#draft) return;
    const { key, stroke } = this.#draft;
    this.#replica.write(key, { ...stroke, points: [...stroke.points] });
  }
}
