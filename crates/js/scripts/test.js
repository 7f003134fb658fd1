// Runs the tests, in a network namespace of their own where the system allows one. Its `lo` also has an address
// that is not a loopback address, which the tests of relays and of insecure pages need.
// Usage: node scripts/test.js [OPTION of node --test...] [FILE...]
// Without a FILE, PEERCHANNEL_JS_ONLY selects files by names such as `page,tabs`.

import { spawnSync } from "node:child_process";
import { readdirSync } from "node:fs";

const ADDRESS = "10.47.0.1";

const given = process.argv.slice(2);
const only = process.env.PEERCHANNEL_JS_ONLY?.split(",");
const all = readdirSync("tests")
  .filter((name) => name.endsWith(".test.js"))
  .filter((name) => only?.includes(name.split(".")[0]) ?? true);
const files = given.some((it) => it.endsWith(".js")) ? [] : all.map((name) => `tests/${name}`);
const test = [process.execPath, "--test", "--test-concurrency=2", ...given, ...files];

const setUp = `ip link set lo up && ip address add ${ADDRESS}/24 dev lo`;
const script = `${setUp} && PEERCHANNEL_TEST_ADDRESS=${ADDRESS} exec "$@"`;
const unshare = (...options) => ["unshare", ...options, "--net", "sh", "-c", script, "sh"];
const run = ([program, ...args], stdio) => spawnSync(program, args, { stdio }).status ?? 1;

// In a user namespace, root could not reach a checkout in another user's private home folder.
const candidates = [unshare(), unshare("--map-root-user")];
const prefix = candidates.find((it) => run([...it, "true"], "ignore") === 0) ?? [];
process.exitCode = run([...prefix, ...test], "inherit");
