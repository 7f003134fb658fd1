// Waits, temporary folders and skips.

import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test as nodeTest } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

/** For any one wait. The longest is failure detection, at about 15 s on an idle machine. */
export const TIMEOUT_MS = 90_000;

export const LOG = process.env.PEERCHANNEL_JS_LOG;

const finalChecks = new WeakMap();

/**
 * Defines a test with a time limit. `needs` lists reasons for skipping it, of which the falsy ones do not apply.
 * The reason goes to the report of `cargo xtask test`.
 */
export function test(name, body, ...needs) {
  const skip = needs.find(Boolean);
  if (skip) reportSkip(name, skip);
  nodeTest(name, { skip, timeout: 2 * TIMEOUT_MS }, async (t) => {
    await body(t);
    for (const check of finalChecks.get(t) ?? []) check();
  });
}

export function reportSkip(name, reason) {
  const report = process.env.PEERCHANNEL_SKIPS;
  if (report) appendFileSync(report, `${name}: ${reason}\n`);
}

/** Adds a check after a test's body. One that failed in `t.after` would prevent the later cleanups. */
export function checkAtEnd(t, check) {
  finalChecks.set(t, [...(finalChecks.get(t) ?? []), check]);
}

/** Polls until `check` stops throwing, and returns its result. */
export async function eventually(check, timeout = TIMEOUT_MS) {
  const deadline = Date.now() + timeout;
  while (Date.now() < deadline) {
    try {
      return await check();
    } catch {
      await sleep(50);
    }
  }
  return check();
}

export function temporaryFolder(t) {
  const folder = mkdtempSync(join(tmpdir(), "peerchannel-js-"));
  t.after(() => rmSync(folder, { recursive: true, force: true, maxRetries: 5 }));
  return folder;
}

/** Returns `${prefix}${n}` for `count` numbers. */
export function numbered(prefix, count, first = 0) {
  return Array.from({ length: count }, (_, index) => `${prefix}${first + index}`);
}
