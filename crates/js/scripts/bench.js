// Measures a build against its targets, and fails if it misses one. `tests/harness/index.js` lists the variables.
// PEERCHANNEL_BENCH_RUNS and PEERCHANNEL_BENCH_MESSAGES shorten it.

import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";
import * as h from "../tests/harness/index.js";

const FILES = [
  "index.html",
  "page.css",
  "page.js",
  "peerchannel.js",
  "worker.js",
  "peerchannel.wasm",
];
const RUNS = Number(process.env.PEERCHANNEL_BENCH_RUNS ?? 5);
const MESSAGE_BYTES = 256;
const LAST = "last".padEnd(MESSAGE_BYTES, "x");
const FLOOD = [h.MESH, "--open", "--channel", "flood"];

/** Their 26 MB fit into retention, so a reader that is slower than the publisher loses none. */
const MESSAGES = Number(process.env.PEERCHANNEL_BENCH_MESSAGES ?? 100_000);

/** Runs `body` with a stand-in for a test's context. */
async function scoped(body) {
  const cleanups = [];
  try {
    return await body({ after: (cleanup) => cleanups.push(cleanup) });
  } finally {
    for (const cleanup of cleanups) await cleanup();
  }
}

async function repeat(measure) {
  const results = [];
  for (let run = 0; run < RUNS; run++) results.push(await scoped(measure));
  return results;
}

function median(values) {
  return values.toSorted((a, b) => a - b)[values.length >> 1];
}

function report(name, values, digits, target, isMet) {
  const [middle, min, max] = [median(values), Math.min(...values), Math.max(...values)];
  const range = values.length > 1 ? ` (${min.toFixed(digits)} to ${max.toFixed(digits)})` : "";
  const verdict = target ? `, target ${target}: ${isMet(middle) ? "met" : "MISSED"}` : "";
  console.log(`${name}: ${middle.toFixed(digits)}${range}${verdict}`);
  if (target && !isMet(middle)) process.exitCode = 1;
}

/** The time from the navigation to the link of `peerchannel web`, with an empty cache, until it shows a message. */
async function firstMessageMs(t) {
  const credential = h.passwordOptions(t);
  const web = await h.startWeb(t, { credential });
  const text = "a first message";
  const options = [...credential, "--listen", "127.0.0.1:0", "--resolver", web.url];
  await new h.Command(t, "publish", h.MESH, text, "--channel", "chat", ...options).succeeded();
  const page = await (await h.newProfile(t, browser)).newPage();
  await page.addInitScript((wanted) => {
    globalThis.shownAt = new Promise((resolve) => {
      const check = () => document.body?.textContent.includes(wanted) && resolve(performance.now());
      new MutationObserver(check).observe(document, { childList: true, subtree: true });
    });
  }, text);
  await page.goto(web.link);
  return page.evaluate(() => globalThis.shownAt);
}

/**
 * Returns the messages per second that a reader gets from a publisher, through a listener. `startReader`
 * resolves once it has the first message, with a promise of the last.
 */
async function rate(t, startReader) {
  const web = await h.startWeb(t, { credential: ["--open"] });
  const options = ["--listen", "127.0.0.1:0", "--resolver", `ticket:${web.ticket}`];
  const publisher = new h.Command(t, "publish", ...FLOOD, ...options);
  const lines = `${"x".repeat(MESSAGE_BYTES)}\n`.repeat(MESSAGES - 1) + `${LAST}\n`;
  publisher.stdin.write("first\n");
  const { finished } = await startReader(t, web.url);
  const began = performance.now();
  publisher.stdin.write(lines);
  assert.equal(await finished, MESSAGES);
  return (MESSAGES / (performance.now() - began)) * 1000;
}

async function nativeReader(t, url) {
  // The other members have only IPv4 addresses, so the WebSocket is this reader's only path, as for a page.
  const options = ["--listen", "[::1]:0", "--resolver", url, "--history=1", "--raw"];
  const reader = new h.Command(t, "subscribe", ...FLOOD, ...options);
  await reader.line();
  return { finished: reader.line((line) => line === LAST).then(() => reader.lines.length - 1) };
}

async function pageReader(t, url) {
  const page = await h.joinPage(t, browser, await h.startSite(t), { open: true, resolver: url });
  await h.subscribe(page, "flood", { history: 1, lossless: true });
  await h.read(page, "flood", 1);
  const finished = page.evaluate(async (last) => {
    let count = 0;
    for await (const { text } of state.flood.messages()) {
      count += 1;
      if (text === last) return count;
    }
  }, LAST);
  return { finished };
}

const bytes = FILES.map((name) => gzipSync(h.builtFile(name), { level: 9 }).length);
const megabytes = bytes.reduce((sum, size) => sum + size) / 1e6;
report("gzipped MB", [megabytes], 3, "at most 1.5", (size) => size <= 1.5);

const browser = await h.launchBrowser();
try {
  report(
    "ms to the first message",
    await repeat(firstMessageMs),
    0,
    "under 1000",
    (ms) => ms < 1000,
  );
  const pairs = await repeat(async () => ({
    native: await scoped((t) => rate(t, nativeReader)),
    page: await scoped((t) => rate(t, pageReader)),
  }));
  for (const reader of ["native", "page"]) {
    report(
      `${reader} messages/s`,
      pairs.map((pair) => pair[reader]),
      0,
    );
  }
  const ratios = pairs.map(({ native, page }) => page / native);
  report("page / native", ratios, 2, "at least 0.2", (ratio) => ratio >= 0.2);
} finally {
  await browser.close();
}
