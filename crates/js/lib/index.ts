// The entry point for browsers, which is bundled as `peerchannel.js`.

import type { StartThread } from "./bridge.js";
import { joinOn, type JoinOptions } from "./join.js";
import type { Mesh } from "./mesh.js";
import { openSlot } from "./storage/slots.js";
import { ignore } from "./waiting.js";

export * from "./exports.js";

/**
 * Starts a node in a Worker, and joins a mesh by its name or by a ticket.
 *
 * The join succeeds before any member is found; `Mesh.online` waits for one and reports a wrong password.
 */
export async function join(meshOrTicket: string, options: JoinOptions = {}): Promise<Mesh> {
  // Bundlers recognize this form, and copy the files.
  const workerUrl = outsideViteCache(new URL("./worker.js", import.meta.url));
  const wasmUrl = outsideViteCache(new URL("./peerchannel.wasm", import.meta.url)).href;
  const platform = { wasmUrl, startThread: threadOf(workerUrl), openStorage: openSlot };
  const mesh = await joinOn(platform, meshOrTicket, options);
  if (typeof document === "object") followPage(mesh);
  return mesh;
}

/** The development server of Vite 7 and earlier moves this module, but not the files beside it. */
function outsideViteCache(url: URL): URL {
  return new URL(url.href.replace("/node_modules/.vite/deps/", "/node_modules/peerchannel/dist/"));
}

function threadOf(url: URL): StartThread {
  return (receive, fail) => {
    // A Worker's script must have the page's origin, but may import one from elsewhere.
    const loader = new Blob([`import ${JSON.stringify(url.href)};`], { type: "text/javascript" });
    const script = url.origin === location.origin ? url.href : URL.createObjectURL(loader);
    const worker = new Worker(script, { type: "module", name: "peerchannel" });
    worker.onmessage = ({ data }) => receive(data);
    worker.onerror = (event) => {
      event.preventDefault();
      fail(event.message || `cannot load ${url.href}`);
    };
    return {
      post: (message) => worker.postMessage(message),
      terminate() {
        worker.terminate();
        URL.revokeObjectURL(script);
      },
    };
  };
}

/** Reconnects when the page wakes, and leaves when it is unloaded. */
function followPage(mesh: Mesh): void {
  const listening = new AbortController();
  const options = { signal: listening.signal };
  const refresh = () => mesh.refresh().catch(ignore);
  addEventListener("online", refresh, options);
  addEventListener("pageshow", (event) => event.persisted && refresh(), options);
  document.addEventListener("resume", refresh, options);
  const onVisible = () => !document.hidden && !mesh.isOnline && refresh();
  document.addEventListener("visibilitychange", onVisible, options);
  const leave = () => mesh.leave({ timeout: 0 }).catch(ignore);
  addEventListener("pagehide", (event) => event.persisted || leave(), options);
  void mesh.closed.then(() => listening.abort());
}
