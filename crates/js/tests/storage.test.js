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

/** Blocks the slots with a transaction, as a frozen tab can, until `state.isBlocked` is cleared. */
function block(page) {
  return page.evaluate(async () => {
    const request = indexedDB.open("peerchannel");
    await new Promise((resolve) => (request.onsuccess = resolve));
    const slots = request.result.transaction("slots", "readwrite").objectStore("slots");
    state.isBlocked = true;
    const spin = () => state.isBlocked && (slots.count().onsuccess = spin);
    spin();
  });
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

h.test("a blocked IndexedDB holds up neither a leave nor a join", async (t) => {
  const { options, page } = await pair(t);
  await block(page);
  await page.evaluate(() => mesh.leave());
  const aborted = await page.evaluate((all) => {
    const aborting = new AbortController();
    const { transaction } = IDBDatabase.prototype;
    IDBDatabase.prototype.transaction = function (...args) {
      setTimeout(() => aborting.abort());
      return transaction.apply(this, args);
    };
    return failure(() => peerchannel.join("kitchen", { ...all, signal: aborting.signal }));
  }, options);
  assert.equal(aborted.name, "AbortError");
  const warnings = () => page.logs.filter((line) => line.includes("only in memory")).length;
  assert.equal(warnings(), 0);
  assert.notEqual(await h.joinIn(page, options), page.nodeId);
  assert.equal(warnings(), 1);

  await page.evaluate(() => (state.isBlocked = false));
  assert.equal(await h.joinIn(page, options), page.nodeId);
});
