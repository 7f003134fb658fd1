// The functions that the WebAssembly module imports (`src/host.rs`). They send the reports of one task to the
// program in one message.

import type { Report } from "../protocol.js";

export type Post = (reports: Report[], transfer: ArrayBuffer[]) => void;

let post: Post;
let reports: Report[] = [];
let transfer: ArrayBuffer[] = [];

export function connect(to: Post): void {
  post = to;
}

export function reply(id: number, json: string, payload: Uint8Array): void {
  // The argument is a view of the module's memory.
  const copy = payload.length > 0 ? payload.slice() : undefined;
  if (copy) transfer.push(copy.buffer);
  report(["reply", id, json, copy]);
}

export function reject(id: number, json: string): void {
  report(["reject", id, json]);
}

export function log(level: string, text: string): void {
  report(["log", level, text]);
}

/** Sends at once, to precede the less informative error of the trap that follows a panic. */
export function crash(text: string): void {
  report(["crash", text]);
  flush();
}

function report(item: Report): void {
  if (reports.push(item) === 1) queueMicrotask(flush);
}

function flush(): void {
  if (reports.length > 0) post(reports, transfer);
  [reports, transfer] = [[], []];
}
