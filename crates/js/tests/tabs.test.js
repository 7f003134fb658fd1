// Tabs that sleep, reload or share a profile.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchPuppeteer();
after(() => browser.close());

/** Reads with a named cursor, and stops at `last` as if it were still handling the item after it. */
function readUntil(page, last) {
  return page.evaluate(async (text) => {
    const subscription = mesh.channel("log").subscribe({ history: 1000, cursor: "reader" });
    const texts = [];
    while (texts.at(-1) !== text) texts.push(...(await take(subscription, 1)));
    await subscription.next();
    return texts;
  }, last);
}

h.test("a reloaded tab resumes from its cursor with the same key", async (t) => {
  const [native, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
  const options = { open: true, resolver: native.url };
  await native.publish("log", h.numbered("", 30));
  const page = await h.joinPage(t, browser, site, options);
  assert.deepEqual(await readUntil(page, "9"), h.numbered("", 10));

  await page.reload();
  await native.publish("log", h.numbered("", 30, 30));
  assert.equal(await h.joinIn(page, options), page.nodeId);
  assert.deepEqual(await readUntil(page, "49"), h.numbered("", 40, 10));
  await h.publish(page, "chat", ["back"]);
  await native.event({ event: "message", payload: "back", from: page.nodeId });
});

h.test("tabs of one profile have their own keys and cursors", async (t) => {
  const [native, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
  const options = { open: true, resolver: native.url };
  await native.publish("log", h.numbered("", 30));
  const profile = await h.newProfile(t, browser);
  const tabs = [await h.openTab(profile, site), await h.openTab(profile, site)];
  const joinBoth = () => Promise.all(tabs.map((tab) => h.joinIn(tab, options)));
  const ids = await joinBoth();
  await readUntil(tabs[0], "4");
  await readUntil(tabs[1], "19");

  // A duplicated tab begins with a copy of sessionStorage.
  const duplicate = await h.openTab(profile, site);
  const session = await tabs[0].evaluate(() => ({ ...sessionStorage }));
  await duplicate.evaluate((copy) => void Object.assign(sessionStorage, copy), session);
  assert.equal(new Set([...ids, await h.joinIn(duplicate, options)]).size, 3);
  assert.deepEqual(await readUntil(duplicate, "1"), ["0", "1"]);

  await Promise.all(tabs.map((tab) => tab.reload()));
  assert.deepEqual(await joinBoth(), ids);
  assert.deepEqual(await readUntil(tabs[0], "6"), ["5", "6"]);
  assert.deepEqual(await readUntil(tabs[1], "21"), ["20", "21"]);

  // A new tab takes over from one that has left.
  await tabs[1].evaluate(() => mesh.leave());
  const successor = await h.openTab(profile, site);
  assert.equal(await h.joinIn(successor, options), ids[1]);
  assert.deepEqual(await readUntil(successor, "23"), ["22", "23"]);
});

h.test(
  "a frozen tab keeps its key, holds up nobody, and catches up exactly",
  async (t) => {
    const [native, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
    const options = { open: true, resolver: native.url };
    // A publisher's window moves only if some member takes custody.
    await h.startMember(t, { name: "custodian", peer: native, listener: false });
    const page = await h.joinPage(t, browser, site, { ...options, name: "sleeper" });
    await h.subscribe(page, "log", { history: 10 });
    await native.publish("log", ["before"]);
    assert.deepEqual(await h.read(page, "log", 1), ["before"]);
    const other = await h.openTab(page.browserContext(), site);

    const wake = await h.freeze(page);
    assert.notEqual(await h.joinIn(other, options), page.nodeId);
    // This is more than the publisher's window of 8 MiB.
    const texts = h.numbered("x".repeat(30_000), 300);
    await native.publish("log", texts);
    // Only a Worker that is frozen too stops answering.
    await native.event({ event: "member_down", name: "sleeper", reason: "failed" });
    await native.publish("log", ["after"]);

    await wake();
    assert.deepEqual(await h.read(page, "log", texts.length + 1), [...texts, "after"]);
  },
  h.NEEDS_CHROMIUM,
);

h.test("an offline tab catches up exactly, and sends what it published meanwhile", async (t) => {
  const port = await h.freePort("127.0.0.1");
  const [line, site] = await Promise.all([h.startLine(t, port), h.startSite(t)]);
  const native = await h.startMember(t, { port, args: ["--ws-url", line.url] });
  const page = await h.joinPage(t, browser, site, { open: true, resolver: line.url, name: "ann" });
  await h.subscribe(page, "log");
  await native.publish("log", ["before"]);
  assert.deepEqual(await h.read(page, "log", 1), ["before"]);

  line.cut();
  const texts = h.numbered("", 500);
  await native.publish("log", texts);
  await native.event({ event: "member_down", name: "ann" });
  await h.eventually(async () => assert.equal(await page.evaluate(() => mesh.isOnline), false));
  await h.publish(page, "chat", ["written offline"]);

  line.restore();
  await page.evaluate(() => dispatchEvent(new Event("online")));
  assert.deepEqual(await h.read(page, "log", texts.length), texts);
  await native.event({ event: "message", payload: "written offline" });
});
