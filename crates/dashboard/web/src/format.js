/** @file Formats numbers, times and names for display. */

/** What stands in for an unknown value. */
const UNKNOWN = "–";

const whole = new Intl.NumberFormat("en");
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const clockTime = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });

/** @typedef {number | null | undefined} Quantity */

/**
 * @param {(value: number) => string} format
 * @returns {(value: Quantity) => string}
 */
const orUnknown = (format) => (value) => (typeof value === "number" ? format(value) : UNKNOWN);

/** @type {(value: number) => string} */
const rounded = (value) => (value > 0 && value < 9.95 ? value.toFixed(1) : value.toFixed(0));

export const count = orUnknown((value) => (value < 1e5 ? whole : compact).format(value));

export const rate = orUnknown(
  (value) => `${value < 9.95 ? Number(value.toFixed(1)) : count(Math.round(value))}/s`,
);

export const bytes = orUnknown((value) => {
  let scaled = value;
  if (scaled < 999.5) return `${scaled.toFixed(0)} B`;
  for (const unit of ["kB", "MB", "GB"]) {
    scaled /= 1000;
    if (scaled < 999.5) return `${rounded(scaled)} ${unit}`;
  }
  return `${rounded(scaled / 1000)} TB`;
});

export const byteRate = orUnknown((value) => `${bytes(value)}/s`);

export const milliseconds = orUnknown((value) => {
  if (value >= 999.5) return `${rounded(value / 1000)} s`;
  return value < 0.05 ? "<0.1 ms" : `${rounded(value)} ms`;
});

/** @type {(ms: number) => string} */
export function duration(ms) {
  const units = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000 });
  const [unit, size] = units.find(([, length]) => ms >= length) ?? ["s", 1000];
  return `${Number((ms / size).toFixed(1))} ${unit}`;
}

/**
 * Local date and time, such as 2026-01-31 14:05:00. A publisher's clock may be out of range.
 * @param {number} time Unix time in ms.
 * @returns {string}
 */
export function dateTime(time) {
  const local = new Date(time - new Date(time).getTimezoneOffset() * 60_000);
  return Number.isNaN(local.getTime())
    ? UNKNOWN
    : local.toISOString().slice(0, -5).replace("T", " ");
}

/**
 * Local time of day.
 * @param {number} time Unix time in ms.
 * @returns {string}
 */
export function clock(time) {
  return clockTime.format(time);
}

/**
 * @param {number} value
 * @param {string} noun
 * @returns {string}
 */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/**
 * Escapes control and bidirectional characters, with which one name could pass for another.
 * @param {string} text
 * @returns {string}
 */
export function printable(text) {
  return text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (c) => `\\u{${c.charCodeAt(0).toString(16)}}`);
}

/**
 * A member's name or, if it has none, the start of its id.
 * @param {string} name
 * @param {string} id
 * @returns {string}
 */
export function memberName(name, id) {
  return printable(name).trim() || id.slice(0, 10);
}
