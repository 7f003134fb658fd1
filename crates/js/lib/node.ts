// The entry point for Node.js, which is bundled as `node.js`. Its types are those of `index.ts`.

import { Worker } from "node:worker_threads";
import type { StartThread } from "./bridge.js";
import type * as browser from "./index.js";
import { joinOn } from "./join.js";

export * from "./exports.js";

export const join: typeof browser.join = (meshOrTicket, options = {}) => {
  const wasmUrl = new URL("./peerchannel.wasm", import.meta.url).href;
  const platform = { wasmUrl, startThread, openStorage: async () => undefined };
  return joinOn(platform, meshOrTicket, options);
};

const startThread: StartThread = (receive, fail) => {
  // The program's own flags, such as `--input-type`, do not apply to the Worker's file.
  const worker = new Worker(new URL("./node-worker.js", import.meta.url), { execArgv: [] });
  worker.on("message", receive);
  worker.on("error", (error) => fail(String(error)));
  worker.on("exit", (code) => fail(`it exited with code ${code}`));
  return {
    post: (message) => worker.postMessage(message),
    terminate: () => void worker.terminate(),
  };
};
