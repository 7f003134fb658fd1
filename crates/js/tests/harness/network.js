// Addresses, ports, and a TCP line that a test can cut.

import { once } from "node:events";
import { connect, createServer } from "node:net";

/** An address that is not loopback, in the tests' own network namespace. */
export const ADDRESS = process.env.PEERCHANNEL_TEST_ADDRESS;

/** A reason for `test` to skip. */
export const NEEDS_ADDRESS = !ADDRESS && "needs a network namespace: unshare and ip";

export async function listen(server, host) {
  await once(server.listen(0, host), "listening");
  return server.address().port;
}

/** Returns a TCP port that is free now, for a command that does not report the one it gets. */
export async function freePort(host) {
  const server = createServer();
  const port = await listen(server, host);
  await once(server.close(), "close");
  return port;
}

/** Forwards connections to a port on loopback. While it is cut, it resets them. */
export async function startLine(t, port) {
  const sockets = new Set();
  const server = createServer((client) => {
    if (line.isCut) return client.resetAndDestroy();
    const target = connect(port, "127.0.0.1");
    for (const [from, to] of [
      [client, target],
      [target, client],
    ]) {
      sockets.add(from.setNoDelay());
      from.on("error", () => to.destroy()).on("close", () => sockets.delete(from));
      from.pipe(to);
    }
  });
  const line = {
    url: `ws://127.0.0.1:${await listen(server, "127.0.0.1")}`,
    isCut: false,
    cut() {
      line.isCut = true;
      sockets.forEach((socket) => socket.destroy());
    },
    restore: () => (line.isCut = false),
  };
  t.after(() => {
    line.cut();
    server.close();
  });
  return line;
}
