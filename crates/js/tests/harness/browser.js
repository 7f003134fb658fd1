// Runs a headless browser: Chromium by Playwright, or Firefox by Puppeteer. Tests that use only `goto`,
// `reload`, `evaluate` and `close` of a page run in both.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { MESH } from "./command.js";
import { ADDRESS } from "./network.js";
import { LOG, TIMEOUT_MS, checkAtEnd } from "./support.js";

const IS_FIREFOX = process.env.PEERCHANNEL_BROWSER === "firefox";

/** A reason for `test` to skip. */
export const NEEDS_CHROMIUM = IS_FIREFOX && "needs Chromium";

function find(variable, names) {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const candidates = folders.flatMap((folder) => names.map((name) => join(folder, name)));
  const path = process.env[variable] ?? candidates.find(existsSync);
  assert.ok(path, `install ${names[0]}, or set ${variable} to its path`);
  return path;
}

/** The only hosts that Chromium may reach, also where there is no network namespace. */
const HOSTS = ["127.0.0.1", "localhost", ADDRESS].filter(Boolean);

const CHROMIUM_ARGS = [
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-gpu",
  "--disable-quic",
  "--disable-sync",
  `--host-resolver-rules=MAP * ~NOTFOUND, ${HOSTS.map((host) => `EXCLUDE ${host}`).join(", ")}`,
  "--no-first-run",
  "--no-proxy-server",
  "--no-sandbox",
];

const findChromium = () => find("CHROMIUM", ["chromium", "chromium-browser", "google-chrome"]);

export async function launchBrowser(chromiumArgs = []) {
  if (IS_FIREFOX) return launchPuppeteer();
  const { chromium } = await import("playwright-core");
  return chromium.launch({
    executablePath: findChromium(),
    args: [...CHROMIUM_ARGS, ...chromiumArgs],
  });
}

/** Launches a browser whose pages can be frozen. Playwright keeps its pages visible, which prevents that. */
export async function launchPuppeteer() {
  const { launch } = await import("puppeteer-core");
  const options = IS_FIREFOX
    ? { browser: "firefox", executablePath: find("FIREFOX", ["firefox", "firefox-esr"]) }
    : { executablePath: findChromium(), args: CHROMIUM_ARGS, pipe: true };
  return launch({ ...options, timeout: TIMEOUT_MS });
}

/** Freezes a Chromium page of `launchPuppeteer` and its Worker, and returns the function that wakes them. */
export async function freeze(page) {
  const session = await page.createCDPSession();
  await session.send("Page.setWebLifecycleState", { state: "frozen" });
  return () => session.send("Page.setWebLifecycleState", { state: "active" });
}

/** Returns a browser profile, whose tabs share their storage. */
export async function newProfile(t, browser, playwrightOptions = {}) {
  const profile = await (browser.createBrowserContext?.() ?? browser.newContext(playwrightOptions));
  t.after(() => profile.close());
  return profile;
}

/** Opens a tab. Its `problems` are its uncaught errors, and its `logs` what it wrote to the console. */
export async function openTab(profile, url) {
  const page = Object.assign(await profile.newPage(), { problems: [], logs: [] });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => {
    // Firefox reports a WebSocket that fails or is abandoned like an exception.
    if (!/connection to (the server at )?wss?:/.test(error.message))
      page.problems.push(String(error.stack ?? error));
  });
  page.on("console", (message) => page.logs.push(message.text()));
  if (LOG) page.on("console", (message) => console.log(`[page] ${message.text()}`));
  await page.goto(url);
  return page;
}

/** Defines the globals of `test-page.js` in a page of `startSite`, from that site or from `site`. */
export function loadPackage(page, site = page.url()) {
  return page.evaluate((url) => import(url).then(() => {}), `${site}test-page.js`);
}

/** Joins as the page's global `mesh`, waits until it is online, and returns its node id. */
export async function joinIn(page, options, meshOrTicket = MESH) {
  await loadPackage(page);
  return page.evaluate(
    async ([name, all]) => {
      globalThis.mesh = await peerchannel.join(name, all);
      await mesh.online();
      return mesh.nodeId;
    },
    [meshOrTicket, { ...(LOG && { log: LOG }), ...options }],
  );
}

/** Opens `site` in a profile of its own, and joins. The test fails if the page has an uncaught error. */
export async function joinPage(t, browser, site, options, meshOrTicket = MESH) {
  const page = await openTab(await newProfile(t, browser), site);
  page.nodeId = await joinIn(page, options, meshOrTicket);
  checkAtEnd(t, () => assert.deepEqual(page.problems, []));
  return page;
}

/** Subscribes to a channel, and waits until the subscription is in effect. `read` reads it. */
export function subscribe(page, channel, options = {}) {
  return page.evaluate(
    async ([name, all]) => {
      state[name] = mesh.channel(name).subscribe(all);
      await mesh.waitMembers();
    },
    [channel, options],
  );
}

export function read(page, channel, count) {
  return page.evaluate(([name, items]) => take(state[name], items), [channel, count]);
}

export function publish(page, channel, payloads) {
  return page.evaluate(
    async ([name, all]) =>
      void (await Promise.all(all.map((it) => mesh.channel(name).publish(it)))),
    [channel, payloads],
  );
}
