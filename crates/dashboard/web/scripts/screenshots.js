// Takes screenshots of the demo's dashboard in both themes:
//
//     PEERCHANNEL=path/to/peerchannel npm run screenshots -- OUTDIR [NODES...]
//
// NODES defaults to 5 50 200, which needs a release build.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { Command, eventually, launchBrowser, newPage } from "../tests/harness.js";

/** The chart's time axis is a minute wide. */
const HISTORY_MS = 60_000;
/** Hundreds of nodes in one process take a while to connect and report. */
const SETTLE_MS = 300_000;

const [folder, ...sizes] = process.argv.slice(2);
if (!folder || !sizes.every((size) => /^\d+$/.test(size))) {
  console.error("usage: npm run screenshots -- OUTDIR [NODES...]");
  process.exit(2);
}
// npm runs scripts in the package's folder; INIT_CWD is where the user is.
const outdir = resolve(process.env.INIT_CWD ?? ".", folder);
mkdirSync(outdir, { recursive: true });

const browser = await launchBrowser();
try {
  for (const size of sizes.length > 0 ? sizes : ["5", "50", "200"]) await capture(size);
} finally {
  await browser.close();
}

/** @param {string} size */
async function capture(size) {
  const demo = new Command("demo", "--dashboard", "--nodes", size);
  try {
    const url = await demo.firstLine(SETTLE_MS);
    const { page, problems } = await newPage(browser, url);
    await eventually(async () => {
      const { members } = await (await fetch(`${url}api/topology`)).json();
      const ready = members.filter((member) => member.diagnostics?.rates).length;
      assert.ok(ready >= Math.max(Number(size), members.length), `only ${ready} members have data`);
    }, SETTLE_MS);
    await page.goto(url);
    await page.waitForTimeout(HISTORY_MS);

    for (const [colorScheme, other] of [
      ["light", "Dark"],
      ["dark", "Light"],
    ]) {
      await page.emulateMedia({ colorScheme });
      await page.getByRole("button", { name: `${other} theme` }).waitFor();
      // The canvases take their new colors in the next frame.
      await page.evaluate(
        () => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))),
      );
      const path = join(outdir, `dashboard-${size}-${colorScheme}.png`);
      await page.screenshot({ path });
      console.log(path);
    }
    assert.deepEqual(problems, []);
    await page.close();
  } finally {
    await demo.kill();
  }
}
