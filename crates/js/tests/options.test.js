// Members by name, settings by name and due times. The table of scenarios compares them with other languages.

import assert from "node:assert/strict";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

async function pair(t, options = {}) {
  const [native, site] = await Promise.all([h.startMember(t), h.startSite(t)]);
  const page = await h.joinPage(t, browser, site, { open: true, resolver: native.url, ...options });
  return { native, page };
}

h.test("a member is found by its name, and a request goes to a short id", async (t) => {
  const { native, page } = await pair(t);
  const [nodeId, hasBytes, unknown] = await page.evaluate(async () => {
    const found = await mesh.member("native", { timeout: Infinity });
    const failed = await failure(() => mesh.member("nobody", { timeout: 0 }));
    return [found.nodeId, found.metadata instanceof Uint8Array, failed];
  });
  assert.deepEqual([nodeId, hasBytes], [native.nodeId, true]);
  assert.deepEqual([unknown.name, unknown.code], ["MemberError", "unknown_member"]);

  await native.ask({ cmd: "serve", channel: "shout" });
  const reply = page.evaluate(
    async (to) => (await mesh.channel("shout").request("hey", { to, timeout: 60_000 })).text,
    nodeId.slice(0, 10),
  );
  const { request } = await native.event({ event: "request" });
  await native.ask({ cmd: "reply", request, payload: "HEY" });
  assert.equal(await reply, "HEY");
});

h.test("a setting applies by its name, and an invalid one is a TypeError", async (t) => {
  const { native, page } = await pair(t, { settings: { max_message: "2kB", slow_after: 5000 } });
  const [tooLarge, ...invalid] = await page.evaluate(async (resolver) => {
    const join = (settings) => peerchannel.join("kitchen", { open: true, resolver, settings });
    return [
      await failure(() => mesh.channel("chat").publish("x".repeat(3000))),
      await failure(() => join({ max_mesage: 1 })),
      await failure(() => join({ max_message: [] })),
    ];
  }, native.url);
  assert.equal(tooLarge.code, "too_large");
  for (const { name } of invalid) assert.equal(name, "TypeError");
});

h.test("a due time is a delay or a date, and must be finite", async (t) => {
  const { native, page } = await pair(t);
  const began = Date.now();
  const invalid = await page.evaluate(async () => {
    const publish = (due) => mesh.channel("jobs").publish("job", { due });
    await publish(60_000);
    return Promise.all([Infinity, -1, new Date(NaN), "1m"].map((it) => failure(() => publish(it))));
  });
  for (const { name } of invalid) assert.equal(name, "TypeError");
  const { headers } = await native.event({ event: "message", payload: "job" });
  const published = Number(headers["job-due-ms"]) - 60_000;
  assert.ok(began <= published && published <= Date.now(), JSON.stringify(headers));
});
