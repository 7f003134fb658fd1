// Fails if this package lacks a part of an older version's API.
// Usage: node scripts/check-api.js FOLDER, where FOLDER has the older package's source.

import { join, resolve } from "node:path";
import { describeApi } from "./api.js";

for (const entry of ["lib/index.ts", "lib/node.ts"]) {
  const older = describeApi(resolve(process.argv[2], entry));
  const current = describeApi(join(import.meta.dirname, "..", entry));
  const lost = [...older].filter((fact) => !current.has(fact));
  for (const fact of lost) console.error(`${entry} no longer has ${fact}`);
  console.log(`${entry}: ${older.size - lost.length} of ${older.size} parts of the API are kept`);
  if (lost.length > 0 || older.size === 0) process.exitCode = 1;
}
