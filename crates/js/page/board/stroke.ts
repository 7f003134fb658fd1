// A stroke, and its form as a latest value. The key is 16 hex digits, and the value is JSON:
//
//   {"time":1767225600000,"color":0,"width":1,"points":[x0,y0,x1,y1]}

/** The side of the square board, in the units of the points. */
export const BOARD_SIZE = 2_000;

/** The number of `.ink-N` classes. */
const COLORS = 6;

/** The widths that `Stroke.width` selects, in board units. */
export const WIDTHS = [7, 16, 40];

/** Every update repeats the whole stroke, so a longer line continues under a new key. */
export const POINTS_MAX = 256;

/** Bounds the cost of drawing a stroke. It allows a line across the board after any shorter one. */
export const LENGTH_MAX = 4 * BOARD_SIZE;

/** Enough for `POINTS_MAX` points, even with spaces. */
const VALUE_BYTES_MAX = 4_096;

const KEY = /^[0-9a-f]{16}$/;

export type Point = readonly [x: number, y: number];

export interface Stroke {
  /** When it was begun, in milliseconds since 1970. Later strokes cover earlier ones. */
  readonly time: number;
  readonly color: number;
  readonly width: number;
  readonly points: readonly Point[];
}

export function encodeStroke({ time, color, width, points }: Stroke): string {
  return JSON.stringify({ time, color, width, points: points.flat() });
}

/** Returns `undefined` for a deletion, and for anything that is not a valid stroke. */
export function decodeStroke(key: string, payload: Uint8Array): Stroke | undefined {
  if (!KEY.test(key) || payload.length > VALUE_BYTES_MAX) return undefined;
  const { time, color, width, points: numbers } = parseObject(payload);
  const isValid =
    isUpTo(time, Number.MAX_SAFE_INTEGER) &&
    isUpTo(color, COLORS - 1) &&
    isUpTo(width, WIDTHS.length - 1) &&
    Array.isArray(numbers) &&
    isUpTo(numbers.length / 2 - 1, POINTS_MAX - 1) &&
    numbers.every((number) => isUpTo(number, BOARD_SIZE));
  if (!isValid) return undefined;
  const points: Point[] = [];
  for (let i = 0; i < numbers.length; i += 2) points.push([numbers[i]!, numbers[i + 1]!]);
  return lengthOf(points) <= LENGTH_MAX ? { time, color, width, points } : undefined;
}

export function distance([ax, ay]: Point, [bx, by]: Point): number {
  return Math.hypot(ax - bx, ay - by);
}

export function lengthOf(points: readonly Point[]): number {
  return points.reduce((sum, point, i) => sum + distance(points[i - 1] ?? point, point), 0);
}

function parseObject(payload: Uint8Array): Record<string, unknown> {
  try {
    return Object(JSON.parse(new TextDecoder().decode(payload)));
  } catch {
    return {};
  }
}

function isUpTo(value: unknown, max: number): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= 0 && value <= max;
}
