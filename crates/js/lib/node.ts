// The entry point for Node.js, which is bundled as `node.js`. Its types are those of `index.ts`.

import { MessageChannel, Worker, receiveMessageOnPort } from "node:worker_threads";
import type { StartThread } from "./bridge.js";
import type * as browser from "./index.js";
import { joinOn } from "./join.js";

export * from "./exports.js";

/** How long an exiting process sleeps between two looks for the Worker's answer. */
const POLL_MS = 2;

/** The meshes that have not left. One listener serves them all, because Node.js warns of more than ten. */
const joined = new Set<browser.Mesh>();

export const join: typeof browser.join = async (meshOrTicket, options = {}) => {
  const wasmUrl = new URL("./peerchannel.wasm", import.meta.url).href;
  const platform = { wasmUrl, startThread, openStorage: async () => undefined };
  const mesh = await joinOn(platform, meshOrTicket, options);
  if (joined.add(mesh).size === 1) process.on("exit", leaveAll);
  void mesh.closed.then(() => {
    joined.delete(mesh);
    if (joined.size === 0) process.off("exit", leaveAll);
  });
  return mesh;
};

function leaveAll(): void {
  for (const mesh of joined) mesh.leaveAtExit();
}

const startThread: StartThread = (receive, fail) => {
  // The Worker's own port cannot be read without the event loop.
  const { port1: port, port2 } = new MessageChannel();
  const worker = new Worker(new URL("./node-worker.js", import.meta.url), {
    // The program's own flags, such as `--input-type`, do not apply to the Worker's file.
    execArgv: [],
    workerData: port2,
    transferList: [port2],
  });
  const drain = () => {
    for (let item; (item = receiveMessageOnPort(port));) receive(item.message);
  };
  // The report of a panic says more than the error that follows it.
  const end = (reason: string) => {
    drain();
    fail(reason);
  };
  port.on("message", receive);
  worker.on("error", (error) => end(String(error)));
  worker.on("exit", (code) => end(`it exited with code ${code}`));
  return {
    post: (message) => port.postMessage(message),
    poll() {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, POLL_MS);
      drain();
    },
    terminate: () => void worker.terminate(),
  };
};
