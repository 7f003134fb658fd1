// Starts the `peerchannel` command and headless Chromium, for the tests and the screenshots.
//
// PEERCHANNEL      the path of the command (required)
// CHROMIUM         the path of the browser; by default it is looked up in PATH
// PEERCHANNEL_WEB  a `web` folder whose files replace the embedded ones, to test without a rebuild

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { delimiter, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

/** For any one wait. The longest is failure detection, at about 15 s on an idle machine. */
export const TIMEOUT_MS = 90_000;

/** Polls until `check` stops throwing, and returns its result. */
export async function eventually(check, timeout = TIMEOUT_MS) {
  const deadline = Date.now() + timeout;
  while (Date.now() < deadline) {
    try {
      return await check();
    } catch {
      await sleep(100);
    }
  }
  return check();
}

/** A running `peerchannel`. */
export class Command {
  /** What it has printed on stdout. */
  lines = [];
  #child;
  #closed;
  #stderr = "";

  constructor(...args) {
    assert.ok(process.env.PEERCHANNEL, "set PEERCHANNEL to the path of the peerchannel command");
    // The user's own settings could name a resolver that is not on loopback.
    const env = Object.entries(process.env).filter(([name]) => !name.startsWith("PEERCHANNEL"));
    env.push(["PEERCHANNEL_NO_CONFIG", "1"], ["PEERCHANNEL_NO_CACHE", "1"]);
    this.#child = spawn(process.env.PEERCHANNEL, args, { env: Object.fromEntries(env) });
    this.#closed = once(this.#child, "close");
    this.#child.stderr.on("data", (data) => (this.#stderr += data));
    createInterface(this.#child.stdout).on("line", (line) => this.lines.push(line));
  }

  /** Waits for the first line on stdout, and fails at once if the command exits without one. */
  async firstLine(timeout = TIMEOUT_MS) {
    await eventually(
      () =>
        assert.ok(
          this.lines.length > 0 || this.#child.exitCode !== null,
          `no output: ${this.#stderr}`,
        ),
      timeout,
    );
    assert.ok(this.lines.length > 0, `the command exited: ${this.#stderr}`);
    return this.lines[0];
  }

  /** Sends a command to `peerchannel node --json`. */
  send(command) {
    this.#child.stdin.write(`${JSON.stringify(command)}\n`);
  }

  signal(name) {
    this.#child.kill(name);
  }

  async kill() {
    this.#child.kill("SIGKILL");
    await this.#closed;
  }
}

export function launchBrowser() {
  const executablePath =
    process.env.CHROMIUM ??
    (process.env.PATH ?? "")
      .split(delimiter)
      .flatMap((folder) =>
        ["chromium", "chromium-browser", "google-chrome"].map((name) => join(folder, name)),
      )
      .find(existsSync);
  assert.ok(executablePath, "install Chromium, or set CHROMIUM to its path");
  const args = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
  ];
  return chromium.launch({ executablePath, args });
}

/**
 * Creates a page for the dashboard at `url`, without navigating to it.
 * `problems` collects errors, warnings, CSP violations, dialogs and requests outside `url`.
 */
export async function newPage(browser, url) {
  const page = await browser.newPage({
    viewport: { width: 1440, height: 900 },
    colorScheme: "light",
  });
  const problems = [];
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => problems.push(`exception: ${error.stack}`));
  page.on("dialog", (dialog) => {
    problems.push(`dialog: ${dialog.message()}`);
    return dialog.dismiss();
  });
  page.on("console", (message) => {
    if (["error", "warning"].includes(message.type())) problems.push(`console: ${message.text()}`);
  });
  await page.addInitScript(() => {
    addEventListener("securitypolicyviolation", (event) =>
      console.error(`CSP violation: ${event.violatedDirective}`),
    );
  });
  await page.route(
    ({ href }) => !href.startsWith(url),
    (route) => {
      problems.push(`outside request: ${route.request().url()}`);
      return route.abort();
    },
  );
  if (process.env.PEERCHANNEL_WEB) await serveFrom(resolve(process.env.PEERCHANNEL_WEB), page, url);
  return { page, problems };
}

/** Serves the page's files from a folder, under the real server's content security policy. */
async function serveFrom(folder, page, url) {
  const policy = (await fetch(url)).headers.get("content-security-policy");
  await page.route(
    ({ href }) => href.startsWith(url) && !href.startsWith(`${url}api/`),
    (route) => {
      const name = route.request().url().slice(url.length) || "index.html";
      const path = join(folder, name.startsWith("vendor/") ? "" : "src", name);
      return route.fulfill({ path, headers: { "content-security-policy": policy } });
    },
  );
}
