// The Worker of a page, which is bundled as `worker.js`.

import { run } from "./run.js";

const listener = run(
  (reports, transfer) => postMessage(reports, { transfer }),
  async (url) => {
    const response = await fetch(url);
    if (!response.ok) throw new Error(`HTTP status ${response.status}`);
    return response;
  },
);
addEventListener("message", ({ data }) => listener(data));
