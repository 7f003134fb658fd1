// Writes `dist/` from the committed build, so that packing needs neither Rust nor any npm package.
// A build from source, which has `dist/site`, is left as it is.

import { copyFileSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { gunzipSync } from "node:zlib";

/** The files that the package shares with the `peerchannel` command. */
const EMBEDDED = ["peerchannel.js", "worker.js", "peerchannel.wasm", "NOTICES.txt"];

function write(name, content) {
  const path = join("dist", name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, content);
}

process.chdir(join(import.meta.dirname, ".."));
if (!existsSync("dist/site")) {
  rmSync("dist", { recursive: true, force: true });
  for (const name of EMBEDDED) write(name, gunzipSync(readFileSync(`../cli/web/${name}.gz`)));
  const others = JSON.parse(gunzipSync(readFileSync("prebuilt.json.gz")).toString());
  for (const [name, text] of Object.entries(others)) write(name, text);
  for (const name of ["LICENSE-APACHE", "LICENSE-MIT"])
    copyFileSync(`../../${name}`, `dist/${name}`);
}
