// Serves the build under test, and a page that exposes it to tests.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { extname, join } from "node:path";
import { gunzipSync } from "node:zlib";
import { listen } from "./network.js";

export const PACKAGE = join(import.meta.dirname, "../..");

const BUILD = process.env.PEERCHANNEL_JS_BUILD ?? "embedded";
assert.ok(["fresh", "embedded"].includes(BUILD), "PEERCHANNEL_JS_BUILD must be fresh or embedded");

export const IS_FRESH = BUILD === "fresh";

const TYPES = {
  ".css": "text/css",
  ".html": "text/html",
  ".js": "text/javascript",
  ".wasm": "application/wasm",
};

const TEST_PAGE = '<!doctype html><link rel="icon" href="data:,"><title>test</title>';

/** Returns a file of the build under test. */
export function builtFile(name) {
  if (IS_FRESH) return readFileSync(join(PACKAGE, "dist/site", name));
  return gunzipSync(readFileSync(join(PACKAGE, "../cli/web", `${name}.gz`)));
}

/** Returns the options that make `peerchannel web` serve the build under test. */
export function pageDirOptions() {
  return IS_FRESH ? ["--page-dir", join(PACKAGE, "dist/site")] : [];
}

/**
 * Serves the build to any origin, and an empty page at `/`. `files` adds or replaces files by name, and `null`
 * removes one. Returns the site's URL.
 */
export async function startSite(t, { host = "127.0.0.1", files = {} } = {}) {
  const testScript = readFileSync(join(import.meta.dirname, "test-page.js"));
  const all = { "index.html": TEST_PAGE, "test-page.js": testScript, ...files };
  const server = createServer((request, response) => {
    const name = /^\/([\w.-]+)$/.exec(request.url)?.[1] ?? "index.html";
    try {
      const body = Buffer.from(name in all ? all[name] : builtFile(name));
      response.setHeader("access-control-allow-origin", "*");
      response.setHeader("content-type", TYPES[extname(name)]).end(body);
    } catch {
      response.writeHead(404).end();
    }
  });
  t.after(() => server.close().closeAllConnections());
  return `http://${host}:${await listen(server, host)}/`;
}
