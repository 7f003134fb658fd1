// Links through relays, and failover between them.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

/** Kills a member while two pages and it exchange messages, and checks that the pages lose none. */
async function checkFailover(native, ann, bob) {
  await Promise.all([ann, bob].map((page) => h.subscribe(page, "chat", { history: 1000 })));
  await native.publish("chat", ["ready"]);
  for (const page of [ann, bob]) assert.deepEqual(await h.read(page, "chat", 1), ["ready"]);
  const texts = h.numbered("ann ", 300);
  await h.publish(ann, "chat", texts.slice(0, 100));
  await Promise.all([h.publish(ann, "chat", texts.slice(100, 200)), native.kill()]);
  await h.publish(ann, "chat", texts.slice(200));
  assert.deepEqual(await h.read(bob, "chat", texts.length), texts);
  await h.publish(bob, "chat", ["got them"]);
  assert.deepEqual(await h.read(ann, "chat", 1), ["got them"]);
}

h.test("pages go on through a second listener after the first is killed", async (t) => {
  const [first, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
  await h.startMember(t, { name: "second", peer: first });
  const options = { open: true, resolver: first.url };
  const ann = await h.joinPage(t, browser, site, options);
  const bob = await h.joinPage(t, browser, site, options);
  await checkFailover(first, ann, bob);

  // The URL of the second listener was remembered.
  await ann.reload();
  assert.equal(await h.joinIn(ann, options), ann.nodeId);
});

h.test(
  "pages go on through a directory after the only native member is killed",
  async (t) => {
    const host = h.ADDRESS;
    const [{ resolver }, site] = await Promise.all([
      h.startDirectory(t, host),
      h.startSite(t, { host }),
    ]);
    const native = await h.startMember(t, { host, resolver, listener: false });
    const ann = await h.joinPage(t, browser, site, { open: true, resolver });
    const bob = await h.joinPage(t, browser, site, { open: true, resolver });
    await checkFailover(native, ann, bob);
  },
  h.NEEDS_ADDRESS,
);

h.test(
  "requests go both ways with a member that has no listener",
  async (t) => {
    const host = h.ADDRESS;
    const site = await h.startSite(t, { host });
    const peer = await h.startMember(t, { host, args: ["--ws-allow-origin", site] });
    const inner = await h.startMember(t, { host, peer, name: "inner", listener: false });
    await inner.ask({ cmd: "serve", channel: "time" });
    const page = await h.joinPage(t, browser, site, {
      open: true,
      resolver: peer.url,
      name: "ann",
    });

    const asked = page.evaluate(async () => {
      await mesh.channel("shout").serve(({ text }) => text.toUpperCase());
      return (await mesh.channel("time").request("now?", { to: "inner", timeout: 60_000 })).text;
    });
    const served = inner.event({ event: "request", payload: "now?" });
    const answered = served.then(({ request }) =>
      inner.ask({ cmd: "reply", request, payload: "noon" }),
    );
    assert.equal((await Promise.all([asked, answered]))[0], "noon");

    await inner.event({ event: "member_up", name: "ann" });
    const reply = await inner.request("shout", "hi", "ann");
    assert.equal(reply.payload, "HI");
  },
  h.NEEDS_ADDRESS,
);
