// Copies the libraries' distribution files from node_modules to vendor/.
// With --check it changes nothing, and fails if vendor/ differs.

import { copyFileSync, existsSync, mkdirSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";

const FILES = new Map([
  ["cytoscape.min.js", "cytoscape/dist/cytoscape.min.js"],
  ["cytoscape.LICENSE", "cytoscape/LICENSE"],
  ["uPlot.iife.min.js", "uplot/dist/uPlot.iife.min.js"],
  ["uPlot.min.css", "uplot/dist/uPlot.min.css"],
  ["uPlot.LICENSE", "uplot/LICENSE"],
]);

const { values } = parseArgs({ options: { check: { type: "boolean" } } });
const vendor = join(import.meta.dirname, "../vendor");
const modules = join(import.meta.dirname, "../node_modules");

/** @param {string} problem */
function fail(problem) {
  console.error(`${problem}; run \`npm run vendor\``);
  process.exitCode = 1;
}

mkdirSync(vendor, { recursive: true });
for (const name of readdirSync(vendor).filter((file) => !FILES.has(file))) {
  if (values.check) fail(`vendor/${name} belongs to no library`);
  else rmSync(join(vendor, name));
}
for (const [name, path] of FILES) {
  const [source, copy] = [join(modules, path), join(vendor, name)];
  if (!values.check) copyFileSync(source, copy);
  else if (!existsSync(copy) || !readFileSync(source).equals(readFileSync(copy))) {
    fail(`vendor/${name} differs from node_modules/${path}`);
  }
}
