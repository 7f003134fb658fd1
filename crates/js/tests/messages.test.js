// Publishing, subscribing, history and requests.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

/** Starts a member and a page that is linked to it. */
async function pair(t, pageOptions = {}, memberOptions = {}) {
  const [native, site] = await Promise.all([h.startMember(t, memberOptions), h.startSite(t)]);
  const options = { open: true, resolver: native.url, name: "ann" };
  const page = await h.joinPage(t, browser, site, { ...options, ...pageOptions });
  const another = (name) => h.joinPage(t, browser, site, { ...options, name });
  return { native, page, another };
}

h.test("two pages and a native member exchange messages", async (t) => {
  const { native, page: ann, another } = await pair(t);
  const bob = await another("bob");
  await Promise.all([ann, bob].map((page) => h.subscribe(page, "chat", { history: 10 })));

  await native.publish("chat", ["from native"]);
  for (const page of [ann, bob]) assert.deepEqual(await h.read(page, "chat", 1), ["from native"]);
  const texts = h.numbered("n", 1500);
  await h.publish(ann, "chat", texts);
  assert.deepEqual(await h.read(bob, "chat", texts.length), texts);
  await native.event({ event: "message", payload: texts.at(-1), name: "ann", from: ann.nodeId });
  assert.deepEqual(native.received("chat"), texts);

  const reached = await bob.evaluate(async () => {
    const options = { key: "k", id: "one", headers: { table: "4" } };
    const published = await mesh.channel("chat").publish(new Uint8Array([0, 255, 7]), options);
    await mesh.channel("chat").publish("a retry", { id: "one" });
    await mesh.channel("chat").publish("x".repeat(500_000));
    await published.committed();
    return published.delivered({ timeout: 60_000 });
  });
  assert.deepEqual(reached, { members: 2, of: 2 });
  const received = await ann.evaluate(async () => {
    const { payload, key, id, headers, sender, senderName, own } = (await state.chat.next()).value;
    const [large] = await take(state.chat, 1);
    return [[...payload], key, id, { ...headers }, sender, senderName, own, large.length];
  });
  const expected = [[0, 255, 7], "k", "one", { table: "4" }, bob.nodeId, "bob", false, 500_000];
  assert.deepEqual(received, expected);
});

h.test("thousands of publishes without await all arrive in order", async (t) => {
  const { native, page } = await pair(t);
  const texts = h.numbered("n", 8000);
  await page.evaluate(async (all) => {
    const chat = mesh.channel("chat");
    await Promise.all(all.map((text) => chat.publish(text)));
  }, texts);
  await native.event({ event: "message", payload: texts.at(-1) });
  assert.deepEqual(native.received("chat"), texts);
});

for (const source of ["memory", "an archive"]) {
  h.test(`history, patterns and latest values come from ${source}`, async (t) => {
    const isArchive = source === "an archive";
    const args = isArchive ? ["--store", h.temporaryFolder(t)] : [];
    const { native: first, page } = await pair(t, {}, { args });
    await page.evaluate(async (stores) => {
      const board = mesh.channel("board");
      const receipts = await Promise.all([
        ...[1, 2, 3, 4].map((n) => mesh.channel("room/a").publish(`a${n}`)),
        mesh.channel("room/b").publish("b1"),
        board.publish("old", { key: "x" }),
        board.publish("new", { key: "x" }),
        board.publish("gone", { key: "y" }),
        board.delete("y"),
      ]);
      if (stores) await Promise.all(receipts.map((receipt) => receipt.stored(1)));
      await mesh.leave({ timeout: 60_000 });
    }, isArchive);
    if (isArchive) await first.kill();
    const native = isArchive ? await h.startMember(t, { args }) : first;

    await h.joinIn(page, { open: true, resolver: native.url });
    const found = await page.evaluate(async () => {
      const all = { untilCaughtUp: true };
      const values = [];
      for await (const it of mesh
        .channel("board")
        .subscribe({ latest: true, ...all })
        .messages()) {
        if (!it.deleted) values.push([it.key, it.text, it.history]);
      }
      const tomorrow = new Date(Date.now() + 86_400_000);
      return {
        last: await take(mesh.channel("room/a").subscribe({ history: 2, ...all })),
        pattern: (await take(mesh.subscribe("room/+", { since: 600_000, ...all }))).sort(),
        future: await take(mesh.subscribe("room/#", { since: tomorrow, ...all })),
        values,
      };
    });
    assert.deepEqual(found, {
      last: ["a3", "a4"],
      pattern: ["a1", "a2", "a3", "a4", "b1"],
      future: [],
      values: [["x", "new", true]],
    });
  });
}

h.test("a reader that does not read is reported as lagged", async (t) => {
  const { native, page } = await pair(t, { queueItems: 100 });
  await h.subscribe(page, "flood");
  await native.publish("flood", h.numbered("", 3000));
  await h.eventually(async () => {
    assert.equal((await page.evaluate(() => mesh.stats())).delivered, 3000);
  });
  const { read, lagged } = await page.evaluate(async () => {
    const counts = { read: 0, lagged: 0 };
    for await (const item of state.flood) {
      if (item.type === "lagged") counts.lagged += item.count;
      else counts.read += 1;
      if (item.text === "2999") return counts;
    }
  });
  assert.ok(read <= 200, `${read} messages were buffered`);
  assert.equal(read + lagged, 3000);
});

h.test("a cursor is exact in the middle of a batch", async (t) => {
  const { native, page } = await pair(t);
  await native.publish("log", h.numbered("", 50));
  const parts = await page.evaluate(async () => {
    const first = mesh.channel("log").subscribe({ history: 50, from: null });
    const head = await take(first, 7);
    const second = mesh.channel("log").subscribe({ from: first.cursor, untilCaughtUp: true });
    return [head, await take(second)];
  });
  assert.deepEqual(parts, [h.numbered("", 7), h.numbered("", 43, 7)]);
});

h.test("a page receives other channels only if it is not selective", async (t) => {
  for (const selective of [undefined, false]) {
    const { native, page } = await pair(t, { selective });
    await h.subscribe(page, "chat", { history: 1 });
    await native.publish("video", Array(20).fill("x".repeat(10_000)));
    await native.publish("chat", ["for you"]);
    assert.deepEqual(await h.read(page, "chat", 1), ["for you"]);
    const { bytesIn } = await page.evaluate(() => mesh.stats());
    assert.equal(bytesIn > 100_000, selective === false, `${bytesIn} bytes`);
  }
});

h.test("requests go both ways, and between pages", async (t) => {
  const { native, page: ann, another } = await pair(t);
  await ann.evaluate(async () => {
    state.server = await mesh.channel("shout").serve(({ text, senderName }) => {
      if (text === "") throw new Error("nothing to shout");
      return `${text.toUpperCase()}, ${senderName}`;
    });
  });
  await native.event({ event: "member_up", name: "ann" });
  const reply = await native.request("shout", "hi", "ann");
  assert.equal(reply.payload, "HI, native");

  await native.ask({ cmd: "serve", channel: "time" });
  const asked = ann.evaluate(
    async () => (await mesh.channel("time").request("now?", { timeout: 60_000 })).text,
  );
  const { request } = await native.event({ event: "request", payload: "now?" });
  native.send({ cmd: "reply", request, payload: "noon" });
  assert.equal(await asked, "noon");

  const bob = await another("bob");
  const [shouted, failed, unknown] = await bob.evaluate(async () => {
    const [shout, options] = [mesh.channel("shout"), { to: "ann", timeout: 60_000 }];
    const { text, sender } = await shout.request("hey", options);
    return [
      [text, sender],
      await failure(() => shout.request("", options)),
      await failure(() => shout.request("", { to: "nobody", timeout: 10 })),
    ];
  });
  assert.deepEqual(shouted, ["HEY, bob", ann.nodeId]);
  assert.deepEqual([failed.name, failed.reason, failed.code], ["RequestError", "failed", "failed"]);
  assert.match(failed.message, /nothing to shout/);
  assert.equal(unknown.name, "MemberError");
});

h.test("members, metadata and events follow the mesh", async (t) => {
  const { native, page } = await pair(t);
  await page.evaluate(() => mesh.setMetadata("cooking"));
  await native.event({ metadata: "cooking", name: "ann" });
  await native.ask({ cmd: "metadata", payload: "away" });
  const seen = await page.evaluate(async () => {
    const types = [];
    for await (const { type, metadata } of mesh.events()) {
      types.push(type);
      if (metadata && new TextDecoder().decode(metadata) === "away") break;
    }
    const members = await mesh.waitMembers();
    const { online, neighbors } = await mesh.status();
    return {
      sawOnline: types.includes("online"),
      members: members.map((it) => [it.name, it.own, it.intermittent, it.metadata.length]).sort(),
      status: [online, mesh.isOnline, neighbors.map(({ nodeId }) => nodeId)],
    };
  });
  assert.deepEqual(seen, {
    sawOnline: true,
    members: [
      ["ann", true, true, 7],
      ["native", false, false, 4],
    ],
    status: [true, true, [native.nodeId]],
  });
  await page.evaluate(() => mesh.leave({ timeout: 60_000 }));
  await native.event({ event: "member_down", name: "ann", reason: "left" });
});

h.test("aborts, bad arguments and leaving fail with named errors", async (t) => {
  const { page } = await pair(t, { echo: true });
  const found = await page.evaluate(async () => {
    const chat = mesh.channel("chat");
    const subscription = chat.subscribe();
    const soon = () => ({ signal: AbortSignal.timeout(10) });
    const errors = [await failure(() => subscription.next(soon()))];
    const published = await chat.publish("kept");
    await chat.publishVolatile("brief");
    const texts = await take(subscription, 2);
    for (const action of [
      () => published.stored(1, soon()),
      () => published.stored(1, { timeout: 10 }),
      () => take(chat.subscribe(soon())),
      () => chat.subscribe({ last: 3 }),
      () => chat.subscribe({ history: -1 }),
      () => chat.publish(42),
      () => mesh.channel("").publish("x"),
      () => mesh.subscribe("a/#/b").next(),
      () => chat.subscribe({ from: "nonsense" }).next(),
      () => mesh.setMetadata("x".repeat(600)),
    ]) {
      errors.push(await failure(action));
    }
    const rest = take(subscription);
    await mesh.leave({ timeout: 60_000 });
    errors.push(await failure(() => chat.publish("late")));
    return { texts: texts.sort(), errors, rest: await rest, closed: String(await mesh.closed) };
  });
  assert.deepEqual([found.texts, found.rest, found.closed], [["brief", "kept"], [], "undefined"]);
  assert.deepEqual(
    found.errors.map(({ name }) => name),
    [...Array(4).fill("TimeoutError"), ...Array(7).fill("TypeError"), "ClosedError"],
  );
  assert.match(found.errors[2].message, /archive/);
  assert.match(found.errors[4].message, /unknown option "last": use history/);
});
