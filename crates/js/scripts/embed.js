// Compresses `dist/site` and the notices into the folder whose files the `peerchannel` command embeds.

import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { gzipSync } from "node:zlib";

/** The offset of the gzip header's field for the operating system, and its value for "unknown". */
const [OS_OFFSET, OS_UNKNOWN] = [9, 255];

process.chdir(join(import.meta.dirname, ".."));
const files = readdirSync("dist/site").map((name) => `dist/site/${name}`);
for (const file of [...files, "dist/NOTICES.txt"]) {
  // Node.js writes no name and no timestamp.
  const gzipped = gzipSync(readFileSync(file), { level: 9, memLevel: 9 });
  gzipped[OS_OFFSET] = OS_UNKNOWN;
  writeFileSync(`../cli/web/${basename(file)}.gz`, gzipped);
}
