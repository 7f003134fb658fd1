// The comparison of this package's API with that of a release.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { describeApi } from "../scripts/api.js";

function describe(t, source) {
  const folder = mkdtempSync(join(tmpdir(), "peerchannel-api-"));
  t.after(() => rmSync(folder, { recursive: true }));
  writeFileSync(join(folder, "index.ts"), source);
  return describeApi(join(folder, "index.ts"), { lib: ["lib.es5.d.ts"], types: [] });
}

test("additions and private changes keep an API, and every other change is named", (t) => {
  const older = describe(
    t,
    `export type Reason = "full" | "left";
     export const gone = 1;
     export class Mesh {
       #secret = 1;
       /** @internal */ hidden(): void {}
       leave(options: { timeout?: number; force?: boolean } = {}): void {}
       async count(): Promise<number> { return 1; }
       ban(name: string): void {}
       kick(name: string): void {}
     }`,
  );
  const current = describe(
    t,
    `export type Reason = "full" | "added";
     export class Mesh {
       leave(options: { force?: boolean; added?: string } = {}): void {}
       async count(): Promise<string> { return ""; }
       ban(name: string, added?: number): void {}
       kick(name: string, required: number): void {}
       added(): void {}
     }`,
  );
  assert.deepEqual([...older].filter((fact) => !current.has(fact)).sort(), [
    "Mesh.count()<0>: number",
    "Mesh.kick takes 1 arguments",
    "Mesh.leave(0).timeout: number",
    "Mesh.leave(0).timeout: undefined",
    'Reason: "left"',
    "typeof gone: 1",
  ]);
});
