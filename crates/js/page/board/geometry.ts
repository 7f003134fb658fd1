// The outline of a stroke, and whether the eraser touches it.

import { WIDTHS, distance, type Point, type Stroke } from "./stroke.js";

/** Corners are rounded over at most this distance, which smooths a curve and keeps a box square. */
const ROUNDING_MAX = 30;

/** Returns SVG path data. A single point becomes a dot. */
export function pathOf(points: readonly Point[]): string {
  const corners = points.slice(1, -1).map((corner, i) => {
    return `L${towards(corner, points[i]!)}Q${corner} ${towards(corner, points[i + 2]!)}`;
  });
  return `M${points[0]}${corners.join("")}L${points.at(-1)}`;
}

/** Returns whether a disk that moves from one point to another touches a stroke. */
export function touches(stroke: Stroke, [from, to]: [Point, Point], radius: number): boolean {
  const reach = radius + WIDTHS[stroke.width]! / 2;
  return stroke.points.some((end, i) => {
    const start = stroke.points[i - 1] ?? end;
    const crosses =
      side(from, to, start) * side(from, to, end) < 0 &&
      side(start, end, from) * side(start, end, to) < 0;
    return (
      crosses ||
      distanceToSegment(end, from, to) <= reach ||
      distanceToSegment(from, start, end) <= reach ||
      distanceToSegment(to, start, end) <= reach
    );
  });
}

function towards(from: Point, to: Point): Point {
  const [x, y] = between(from, to, Math.min(0.5, ROUNDING_MAX / distance(from, to)));
  return [Math.round(2 * x) / 2, Math.round(2 * y) / 2];
}

function between([ax, ay]: Point, [bx, by]: Point, share: number): Point {
  return [ax + (bx - ax) * share, ay + (by - ay) * share];
}

/** The sign tells on which side of the line through `a` and `b` a point is. */
function side([ax, ay]: Point, [bx, by]: Point, [x, y]: Point): number {
  return (bx - ax) * (y - ay) - (by - ay) * (x - ax);
}

function distanceToSegment(point: Point, a: Point, b: Point): number {
  const [dx, dy] = [b[0] - a[0], b[1] - a[1]];
  const share = ((point[0] - a[0]) * dx + (point[1] - a[1]) * dy) / (dx * dx + dy * dy || 1);
  return distance(point, between(a, b, Math.min(Math.max(share, 0), 1)));
}
