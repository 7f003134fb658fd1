// The Worker of a Node.js program, which is bundled as `node-worker.js`.

import { readFile } from "node:fs/promises";
import { workerData, type MessagePort } from "node:worker_threads";
import { WebSocket } from "ws";
import { run } from "./run.js";

// The WebAssembly module uses the global class, as in a browser.
Object.assign(globalThis, { WebSocket });

const port: MessagePort = workerData;
port.on(
  "message",
  run(
    (reports, transfer) => port.postMessage(reports, transfer),
    (url) => readFile(new URL(url)),
  ),
);
