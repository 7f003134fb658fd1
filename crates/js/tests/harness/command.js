// Runs the `peerchannel` command.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { freePort } from "./network.js";
import { pageDirOptions } from "./site.js";
import { LOG, TIMEOUT_MS, temporaryFolder } from "./support.js";

export const MESH = "kitchen";
export const PASSWORD = "maple orbit velvet canyon pickle thunder";

/** A running `peerchannel`. */
export class Command {
  /** What it has printed on stdout. */
  lines = [];
  stderr = "";
  #child;
  #output;
  #closed;
  #ended = new AbortController();

  constructor(t, ...args) {
    assert.ok(process.env.PEERCHANNEL, "set PEERCHANNEL to the path of the peerchannel command");
    // The user's own settings could name a resolver that is not on loopback.
    const env = Object.entries(process.env).filter(
      ([name]) => !/^PEERCHANNEL|_proxy$/i.test(name) || name === "PEERCHANNEL_LOG",
    );
    env.push(["PEERCHANNEL_NO_CONFIG", "1"], ["PEERCHANNEL_NO_CACHE", "1"]);
    this.#child = spawn(process.env.PEERCHANNEL, args, { env: Object.fromEntries(env) });
    this.#closed = once(this.#child, "close").finally(() => this.#ended.abort());
    // A write fails after the command has exited, which `line` reports.
    this.#child.stdin.on("error", () => {});
    this.#child.stderr.on("data", (data) => (this.stderr += data));
    this.#output = createInterface(this.#child.stdout).setMaxListeners(0);
    this.#output.on("line", (line) => this.lines.push(line));
    if (LOG) {
      const print = (text) => console.log(`[${this.#child.pid}] ${String(text).slice(0, 2000)}`);
      this.#output.on("line", print);
      this.#child.stderr.on("data", print);
    }
    t.after(() => this.kill());
  }

  get stdin() {
    return this.#child.stdin;
  }

  /** Waits for the first line on stdout that matches. Fails at once if the command exits without one. */
  async line(matches = () => true) {
    const signal = AbortSignal.any([this.#ended.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    for (let index = 0; ; index++) {
      if (index === this.lines.length) {
        await once(this.#output, "line", { signal }).catch(() =>
          assert.fail(`no such line:\n${this.lines.slice(-10).join("\n")}\n${this.stderr}`),
        );
      }
      if (matches(this.lines[index])) return this.lines[index];
    }
  }

  /** Waits for the first JSON line that has these fields. */
  async event(fields) {
    const matches = (event) => Object.entries(fields).every(([name, it]) => event[name] === it);
    return JSON.parse(await this.line((line) => matches(JSON.parse(line))));
  }

  /** Waits until the command has exited with status 0. */
  async succeeded() {
    assert.equal((await this.#closed)[0], 0, this.stderr);
  }

  async kill() {
    this.#child.kill("SIGKILL");
    await this.#closed;
  }
}

/** A running `peerchannel node`. `startMember` sets `nodeId`, `address` and, with a listener, `url`. */
export class Member extends Command {
  #lastRef = 0;

  /** Sends a command, and returns its first answer. */
  async ask(command) {
    const ref = ++this.#lastRef;
    this.send({ ...command, ref });
    const answer = await this.event({ ref });
    assert.notEqual(answer.event, "error", JSON.stringify(answer));
    return answer;
  }

  send(command) {
    this.stdin.write(`${JSON.stringify(command)}\n`);
  }

  /** Publishes messages, and waits until the node has accepted them. */
  async publish(channel, payloads, options = {}) {
    const commands = payloads.map((payload) => ({ cmd: "publish", channel, payload, ...options }));
    commands.slice(0, -1).forEach((command) => this.send(command));
    await this.ask(commands.at(-1));
  }

  /** Sends a request to a member, and returns the reply. */
  request(channel, payload, to) {
    return this.ask({ cmd: "request", channel, payload, to, timeout_ms: TIMEOUT_MS });
  }

  /** The payloads that it has received in a channel. */
  received(channel) {
    const events = this.lines.map((line) => JSON.parse(line));
    const messages = events.filter((it) => it.event === "message" && it.channel === channel);
    return messages.map(({ payload }) => payload);
  }
}

/** Returns the options that select the mesh with a password. */
export function passwordOptions(t) {
  const file = join(temporaryFolder(t), "password");
  writeFileSync(file, PASSWORD, { mode: 0o600 });
  return ["--password-file", file];
}

/**
 * Starts a member of the open mesh, or of the one that `credential` selects. By default it has a WebSocket
 * listener. With `peer`, another member, it waits until both are linked.
 */
export async function startMember(t, options = {}) {
  const { name = "native", host = "127.0.0.1", credential = ["--open"], args = [] } = options;
  const { peer, resolver = peer?.address ?? "none", listener = true } = options;
  const port = listener && (options.port ?? (await freePort(host)));
  const member = new Member(
    t,
    ...["node", MESH, "--name", name, "--listen", `${host}:0`, "--resolver", resolver],
    ...credential,
    ...(listener ? ["--ws-listen", `${host}:${port}`] : []),
    ...args,
  );
  const { node, addr } = await member.event({ event: "listening" });
  if (peer) await member.event({ event: "online" });
  const url = listener ? `ws://${host}:${port}` : undefined;
  return Object.assign(member, { nodeId: node, address: addr, url });
}

/** Starts a directory that accepts WebSockets. Its `resolver` names it. */
export async function startDirectory(t, host = "127.0.0.1") {
  const address = `${host}:${await freePort(host)}`;
  const directory = new Command(
    t,
    ...["resolver", "serve", "--json", "--listen", address, "--relay-listen", address],
    ...["--store", "memory"],
  );
  const { resolver } = await directory.event({ event: "listening" });
  return Object.assign(directory, { resolver });
}

/** Starts `peerchannel web` with the build under test. Its `link` opens the page, and has its `ticket`. */
export async function startWeb(t, options = {}) {
  const { host = "127.0.0.1", credential = passwordOptions(t), args = [] } = options;
  const address = `${host}:${await freePort(host)}`;
  const web = new Command(
    t,
    ...["web", MESH, "--no-qr", "--listen", `${host}:0`, "--resolver", options.resolver ?? "none"],
    ...["--ws-listen", address, ...credential, ...pageDirOptions(), ...args],
  );
  const link = await web.line();
  const ticket = new URL(link).hash.slice(1).split("&")[0];
  return Object.assign(web, { link, ticket, url: `ws://${address}` });
}
