// What becomes of publishes and cursors when a node leaves or a subscription ends.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

async function pair(t) {
  const [native, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
  const options = { open: true, resolver: native.url };
  return { native, options, page: await h.joinPage(t, browser, site, options) };
}

h.test("leaving waits for earlier publishes, and refuses later ones", async (t) => {
  const { native, page } = await pair(t);
  // This is more than the publisher's window of 8 MiB, so the last publishes wait.
  const texts = h.numbered("x".repeat(40_000), 300);
  const [outcomes, late] = await page.evaluate(async (all) => {
    const chat = mesh.channel("chat");
    const published = Promise.allSettled(all.map((text) => chat.publish(text)));
    const left = mesh.leave({ timeout: 60_000 });
    const { name } = await failure(() => chat.publish("late"));
    await left;
    return [[...new Set((await published).map(({ status }) => status))], name];
  }, texts);
  assert.deepEqual([outcomes, late], [["fulfilled"], "ClosedError"]);
  await native.event({ event: "message", payload: texts.at(-1) });
  assert.deepEqual(native.received("chat"), texts);
});

h.test("a flush waits for publishes that were not awaited, and needs a member", async (t) => {
  const { native, page } = await pair(t);
  await page.evaluate(async () => {
    void mesh.channel("chat").publish("arrives", { key: "k" });
    await mesh.flush();
  });
  await native.event({ event: "message", payload: "arrives" });
  await native.kill();
  const { name } = await page.evaluate(() => {
    void mesh.channel("chat").publish("waits");
    return failure(() => mesh.flush({ signal: AbortSignal.timeout(200) }));
  });
  assert.equal(name, "TimeoutError");
});

h.test("a leave that does not wait counts the publishes that it cuts off", async (t) => {
  const { page } = await pair(t);
  const [error, refused] = await page.evaluate(async () => {
    const all = Array.from({ length: 300 }, () => mesh.channel("chat").publish("x".repeat(40_000)));
    const published = Promise.allSettled(all);
    const failed = await failure(() => mesh.leave({ timeout: 0 }));
    return [failed, (await published).filter(({ status }) => status === "rejected").length];
  });
  assert.equal(error.name, "LeaveError");
  assert.ok(refused <= error.uncommitted && error.uncommitted <= 300, JSON.stringify(error));
});

h.test("a subscription with a named cursor yields nothing after a leave", async (t) => {
  const { native, options, page } = await pair(t);
  await native.publish("log", h.numbered("", 20));
  const stored = { history: 20, cursor: "c", untilCaughtUp: true };
  await h.subscribe(page, "log", stored);
  assert.deepEqual(await h.read(page, "log", 5), h.numbered("", 5));
  await page.evaluate(() => state.log.save().then(() => mesh.leave()));
  assert.deepEqual(await h.read(page, "log", 20), []);

  await h.joinIn(page, options);
  await h.subscribe(page, "log", stored);
  assert.deepEqual(await h.read(page, "log", 20), h.numbered("", 15, 5));
});

h.test("an item comes again after an exception, an abort or a break", async (t) => {
  const { native, page } = await pair(t);
  await native.publish("log", h.numbered("", 6));
  const runs = await page.evaluate(async () => {
    const all = [];
    for (const ending of ["throw", "abort", "break", "close", "none"]) {
      const aborting = new AbortController();
      const options = { history: 6, cursor: "c", untilCaughtUp: true, signal: aborting.signal };
      const subscription = mesh.channel("log").subscribe(options);
      const texts = [];
      try {
        for await (const { text } of subscription.messages()) {
          if (texts.push(text) < 2) continue;
          if (ending === "throw") throw new Error("not handled");
          if (ending === "abort") aborting.abort(new Error("not handled"));
          if (ending === "break") break;
          if (ending === "close") subscription.close();
        }
      } catch (error) {
        if (error.message !== "not handled") throw error;
      }
      all.push(texts.join(""));
    }
    return all;
  });
  assert.deepEqual(runs, ["01", "12", "23", "34", "5"]);
});
