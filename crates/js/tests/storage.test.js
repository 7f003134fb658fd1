// Slots in an IndexedDB that is slow, or whose page goes away.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

async function pair(t) {
  const [native, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
  const options = { open: true, resolver: native.url };
  return { options, page: await h.joinPage(t, browser, site, options) };
}

h.test("a reload during the claim of a slot keeps the key", async (t) => {
  const { options, page } = await pair(t);
  await page.evaluate(async (all) => {
    await mesh.leave();
    // The claim is committed, but the page never learns of it.
    await new Promise((resolve) => {
      Object.defineProperty(IDBTransaction.prototype, "oncomplete", {
        set() {
          this.addEventListener("complete", resolve);
        },
      });
      void peerchannel.join("kitchen", all);
    });
  }, options);
  await page.reload();
  assert.equal(await h.joinIn(page, options), page.nodeId);
});
