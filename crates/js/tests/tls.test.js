// A listener with wss://.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { X509Certificate, createHash } from "node:crypto";
import { readFileSync, renameSync } from "node:fs";
import { join } from "node:path";
import * as h from "./harness/index.js";

const NEEDS_OPENSSL = spawnSync("openssl", ["version"]).status !== 0 && "needs openssl";

/** Writes a self-signed certificate and its key to one file. Returns the hash by which Chromium trusts it. */
function createCertificate(file) {
  const options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=test";
  const names = ["-addext", "subjectAltName=IP:127.0.0.1"];
  const args = ["req", ...options.split(" "), ...names, "-keyout", file, "-out", file];
  execFileSync("openssl", args, { stdio: "pipe" });
  const { publicKey } = new X509Certificate(readFileSync(file));
  const der = publicKey.export({ type: "spki", format: "der" });
  return createHash("sha256").update(der).digest("base64");
}

h.test(
  "a page joins by wss:// once the listener's certificate is replaced by a trusted one",
  async (t) => {
    const folder = h.temporaryFolder(t);
    const [file, next] = [join(folder, "server.pem"), join(folder, "next.pem")];
    createCertificate(file);
    const trust = `--ignore-certificate-errors-spki-list=${createCertificate(next)}`;
    const browser = await h.launchBrowser([trust]);
    t.after(() => browser.close());
    const native = await h.startMember(t, { args: ["--ws-cert", file] });
    const page = await h.openTab(browser, await h.startSite(t));

    const options = { open: true, resolver: native.url.replace("ws:", "wss:") };
    await assert.rejects(h.joinIn(page, options), /certificate is not trusted/);
    renameSync(next, file);
    await h.eventually(() => page.evaluate(() => mesh.refresh().then(() => mesh.online())));
    await h.publish(page, "chat", ["over TLS"]);
    await native.event({ event: "message", payload: "over TLS" });
  },
  h.NEEDS_CHROMIUM,
  NEEDS_OPENSSL,
);
