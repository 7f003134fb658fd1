// The part of a payload that the log shows. Any member can publish megabytes, or bytes that are not text.

import { printable } from "../dom.js";

/** The composer's limit, in UTF-16 code units. */
export const TEXT_LENGTH_MAX = 4_000;

/** A code unit takes at most three bytes, so whatever a page sends is shown in full. */
const SHOWN_BYTES_MAX = 3 * TEXT_LENGTH_MAX;

export function preview(payload: Uint8Array): { text: string; note?: string } {
  const size = `${payload.length.toLocaleString("en")} bytes`;
  const isCut = payload.length > SHOWN_BYTES_MAX;
  let whole: string;
  try {
    // With `stream`, a character that the cut divides is not an error.
    const decoder = new TextDecoder("utf-8", { fatal: true });
    whole = decoder.decode(payload.subarray(0, SHOWN_BYTES_MAX), { stream: isCut });
  } catch {
    return { text: "", note: `Binary message of ${size}` };
  }
  if (whole.trim() === "") return { text: "", note: "Empty message" };
  const text = printable(whole.slice(0, TEXT_LENGTH_MAX));
  if (!isCut && text.length === whole.length) return { text };
  return { text: `${text}…`, note: `Shortened from ${size}` };
}
