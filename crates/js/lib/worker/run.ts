// Loads the WebAssembly module, and passes the program's orders to it.

import init, { call, release, start } from "peerchannel-bindings";
import type { Order, Setup } from "../protocol.js";
import { connect, crash, type Post } from "./host.js";

const EMPTY = new Uint8Array();

/** Returns the listener for the program's messages. */
export function run(
  post: Post,
  load: (url: string) => Promise<Response | Uint8Array>,
): (message: Setup | Order[]) => void {
  connect(post);
  const setUp = async ({ wasmUrl, log }: Setup) => {
    try {
      await init({ module_or_path: await load(wasmUrl) });
    } catch (error) {
      throw new Error(`cannot load ${wasmUrl}: ${error}`, { cause: error });
    }
    start(log);
  };
  let done = Promise.resolve();
  return (message) => {
    done = done.then(() => (Array.isArray(message) ? message.forEach(execute) : setUp(message)));
    done.catch((error) => crash(error instanceof Error ? error.message : String(error)));
  };
}

function execute(order: Order): void {
  if (order.length === 1) release(order[0]);
  else call(order[0], order[1], order[2] ?? EMPTY);
}
