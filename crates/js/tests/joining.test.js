// Credentials, ways into a mesh, and failures to load.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

/** Returns the error of `join` or of `online`. */
async function refusal(page, meshOrTicket, options) {
  await h.loadPackage(page);
  return page.evaluate(
    ([name, all]) =>
      failure(async () => {
        globalThis.mesh = await peerchannel.join(name, { storage: new Map(), ...all });
        await mesh.online();
      }),
    [meshOrTicket, options],
  );
}

async function emptyPage(t, siteOptions) {
  return h.openTab(await h.newProfile(t, browser), await h.startSite(t, siteOptions));
}

h.test("a wrong password gets nothing, and the right one is not stored", async (t) => {
  const native = await h.startMember(t, { credential: h.passwordOptions(t) });
  await native.publish("chat", ["secret"]);
  const page = await emptyPage(t);
  const error = await refusal(page, h.MESH, { password: `${h.PASSWORD}s`, resolver: native.url });
  assert.deepEqual(
    [error.name, error.reason, error.code],
    ["JoinError", "credential", "credential"],
  );
  assert.match(error.message, /passwords differ/);
  await page.evaluate(() => {
    state.intruder = mesh;
    state.overheard = take(mesh.channel("chat").subscribe({ history: 10 }));
  });

  await h.joinIn(page, { password: h.PASSWORD, resolver: native.url });
  await h.subscribe(page, "chat", { history: 10, cursor: "c" });
  assert.deepEqual(await h.read(page, "chat", 1), ["secret"]);
  const { members, overheard, stored } = await page.evaluate(async () => {
    const known = await state.intruder.members();
    await Promise.all([state.intruder.leave(), mesh.leave()]);
    const done = (request) => new Promise((resolve) => (request.onsuccess = resolve));
    const database = (await done(indexedDB.open("peerchannel"))).target.result;
    const slots = await done(database.transaction("slots").objectStore("slots").getAll());
    const all = JSON.stringify([slots.target.result, { ...localStorage }, { ...sessionStorage }]);
    return { members: known.length, overheard: await state.overheard, stored: all };
  });
  assert.equal(members, 1);
  assert.ok(!overheard.includes("secret"));
  assert.match(stored, /"identity"/);
  assert.ok(!stored.includes(h.PASSWORD));
});

h.test("a ticket admits a page, which can invite another", async (t) => {
  const [web, site] = await Promise.all([h.startWeb(t), h.startSite(t)]);
  const ann = await h.joinPage(t, browser, site, {}, web.ticket.toUpperCase());
  await h.publish(ann, "chat", ["welcome"]);
  const [admitting, plain] = await ann.evaluate(async () => {
    await mesh.waitMembers();
    return [await mesh.invite({ admit: true }), await mesh.invite()];
  });
  const bob = await h.joinPage(t, browser, site, {}, admitting);
  await h.subscribe(bob, "chat", { history: 1 });
  assert.deepEqual(await h.read(bob, "chat", 1), ["welcome"]);

  assert.match((await refusal(bob, plain, {})).message, /needs a credential/);
  assert.match((await refusal(bob, admitting.slice(0, -9), {})).message, /ticket/);
});

h.test("a join that cannot work says why", async (t) => {
  const [native, page] = await Promise.all([h.startMember(t), emptyPage(t)]);
  const resolver = `ws://127.0.0.1:${await h.freePort("127.0.0.1")}`;
  const unreachable = await refusal(page, h.MESH, { open: true, resolver });
  assert.equal(unreachable.reason, "unreachable");
  assert.ok(unreachable.message.includes(resolver), unreachable.message);
  const other = await refusal(page, "cellar", { open: true, resolver: native.url });
  assert.equal(other.reason, "unknown_mesh");
  assert.match((await refusal(page, h.MESH, { open: true })).message, /ws:\/\//);
  assert.match((await refusal(page, h.MESH, { password: "abc", resolver })).message, /too weak/);
  assert.match((await refusal(page, h.MESH, { pasword: "x" })).message, /unknown option/);
});

for (const name of ["worker.js", "peerchannel.wasm"]) {
  h.test(`a missing ${name} fails the join`, async (t) => {
    const page = await emptyPage(t, { files: { [name]: null } });
    const error = await refusal(page, h.MESH, { open: true });
    assert.equal(error.name, "WorkerError");
    assert.ok(error.message.includes(name), error.message);
  });
}

h.test(
  "a crash of the Worker rejects the pending calls",
  async (t) => {
    const native = await h.startMember(t);
    const options = { open: true, resolver: native.url };
    const page = await h.joinPage(t, browser, await h.startSite(t), options);
    await page.evaluate(() => {
      state.pending = failure(() => mesh.channel("chat").subscribe().next());
    });
    await page.workers()[0].evaluate(() => {
      setTimeout(() => {
        throw new Error("out of order");
      });
    });
    const [error, closed] = await page.evaluate(async () => [
      await state.pending,
      (await mesh.closed).name,
    ]);
    assert.deepEqual([error.name, closed], ["WorkerError", "WorkerError"]);
    assert.match(error.message, /out of order/);
    page.problems.length = 0;
  },
  h.NEEDS_CHROMIUM,
);

h.test("the package loads from another origin", async (t) => {
  const [native, page, other] = await Promise.all([h.startMember(t), emptyPage(t), h.startSite(t)]);
  await h.loadPackage(page, other);
  await page.evaluate(async (resolver) => {
    const joined = await peerchannel.join("kitchen", { open: true, resolver });
    await joined.channel("chat").publish("from afar");
  }, native.url);
  await native.event({ event: "message", payload: "from afar" });
});

h.test(
  "a page that is not a secure context joins and keeps its key",
  async (t) => {
    const host = h.ADDRESS;
    const [web, site] = await Promise.all([h.startWeb(t, { host }), h.startSite(t, { host })]);
    const page = await h.joinPage(t, browser, site, {}, web.ticket);
    assert.equal(await page.evaluate(() => isSecureContext), false);
    await page.evaluate(async () => (await mesh.channel("chat").publish("hi")).committed());
    await page.reload();
    assert.equal(await h.joinIn(page, {}, web.ticket), page.nodeId);
  },
  h.NEEDS_ADDRESS,
);

h.test("a page without IndexedDB joins with a key in memory", async (t) => {
  const [native, page] = await Promise.all([h.startMember(t), emptyPage(t)]);
  await page.evaluate(() => void Object.defineProperty(globalThis, "indexedDB", { value: null }));
  await h.joinIn(page, { open: true, resolver: native.url, name: "ann" });
  await native.event({ event: "member_up", name: "ann" });
  assert.ok(page.logs.some((line) => line.includes("only in memory")));
});

h.test("events from before the first subscription reach the node and the program", async (t) => {
  const [native, page] = await Promise.all([h.startMember(t), emptyPage(t)]);
  await h.loadPackage(page);
  const { types, urls } = await page.evaluate(async (resolver) => {
    // As in a busy page, the subscription reaches the Worker after the node has found its members.
    const post = Worker.prototype.postMessage;
    let subscribe;
    Worker.prototype.postMessage = function (orders) {
      if (orders[0]?.[1] === '"events"') subscribe = () => post.call(this, orders);
      else post.call(this, orders);
    };
    const storage = new Map();
    const joined = await peerchannel.join("kitchen", { open: true, resolver, storage });
    await joined.waitMembers();
    subscribe();
    const seen = [];
    for await (const { type } of joined.events())
      if (seen.push(type) && type === "members_known") break;
    // The node has asked for the members before this, and stores their URLs in the task of the reply.
    await joined.members();
    await new Promise((resolve) => setTimeout(resolve));
    return { types: seen, urls: storage.get("urls") };
  }, native.url);
  assert.equal(types.filter((type) => type === "online").length, 1);
  assert.ok(urls?.startsWith(native.url), `remembered: ${urls}`);
});
