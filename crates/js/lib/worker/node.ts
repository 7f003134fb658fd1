// The Worker of a Node.js program, which is bundled as `node-worker.js`.

import { readFile } from "node:fs/promises";
import { parentPort } from "node:worker_threads";
import { WebSocket } from "ws";
import { run } from "./run.js";

// Node.js 20 has no WebSocket of its own. One implementation for all versions behaves the same in each.
Object.assign(globalThis, { WebSocket });

const port = parentPort!;
port.on(
  "message",
  run(
    (reports, transfer) => port.postMessage(reports, transfer),
    (url) => readFile(new URL(url)),
  ),
);
