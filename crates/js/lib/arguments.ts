// Checks of the arguments of public calls, for programs that are not type-checked.

import type { Payload } from "./values.js";

/** A test of a value, and what it expects. */
export type Rule = readonly [accepts: (value: unknown) => boolean, expected: string];

const encoder = new TextEncoder();

export const TEXT: Rule = [(value) => typeof value === "string", "a string"];
export const FLAG: Rule = [(value) => typeof value === "boolean", "a boolean"];
export const SIGNAL: Rule = [(value) => value instanceof AbortSignal, "an AbortSignal"];
export const FUNCTION: Rule = [(value) => typeof value === "function", "a function"];
export const MILLIS: Rule = [
  (value) => typeof value === "number" && value >= 0,
  "a number of milliseconds, 0 or more",
];
export const PAYLOAD: Rule = [
  (value) => typeof value === "string" || value instanceof ArrayBuffer || ArrayBuffer.isView(value),
  "a string or bytes",
];

export function integerFrom(min: number): Rule {
  const accepts = (value: unknown) =>
    Number.isInteger(value) && Number(value) >= min && Number(value) < 2 ** 32;
  return [accepts, `a 32-bit integer, ${min} or more`];
}

/** Accepts a plain object whose values all pass a test. */
export function recordOf(accepts: Rule[0], values: string): Rule {
  const acceptsAll = (value: unknown) =>
    typeof value === "object" &&
    value !== null &&
    !(Symbol.iterator in value) &&
    Object.values(value).every(accepts);
  return [acceptsAll, `a plain object of ${values}`];
}

export function check(name: string, value: unknown, [accepts, expected]: Rule): void {
  if (!accepts(value)) throw new TypeError(`${name} must be ${expected}`);
}

/** Rejects unknown options and values of the wrong type. `undefined` counts as absent. */
export function checkOptions<T extends object>(
  options: T,
  rules: { [Name in keyof Required<T>]: Rule },
): void {
  if (typeof options !== "object" || options === null || options instanceof AbortSignal) {
    throw new TypeError("the options must be a plain object");
  }
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, name)) {
      throw new TypeError(`unknown option "${name}": use ${Object.keys(rules).join(", ")}`);
    }
    if (value !== undefined) check(name, value, rules[name as keyof T]);
  }
}

/** Returns a copy of a payload, so that the caller may reuse its buffer at once. */
export function toBytes(payload: Payload): Uint8Array {
  check("the payload", payload, PAYLOAD);
  if (typeof payload === "string") return encoder.encode(payload);
  if (!ArrayBuffer.isView(payload)) return new Uint8Array(payload).slice();
  return new Uint8Array(payload.buffer, payload.byteOffset, payload.byteLength).slice();
}
