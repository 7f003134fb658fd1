// A browser in a mesh whose members have their own rights.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

function shows(page, selector, text) {
  const read = (it) => document.querySelector(it)?.textContent;
  return h.eventually(async () => assert.equal(await page.evaluate(read, selector), text));
}

h.test("a link enrolls a browser, whose tabs keep its rights until it is expelled", async (t) => {
  const credential = ["--member-file", join(h.temporaryFolder(t), "owner.member")];
  await new h.Command(t, "create", h.MESH, "--seal", "#", ...credential).succeeded();
  const web = await h.startWeb(t, { credential });
  const network = [...credential, "--listen", "127.0.0.1:0", "--resolver", `ticket:${web.ticket}`];
  const invite = new h.Command(
    t,
    ...["invite", h.MESH, ...network, "--ws-listen", "127.0.0.1:0", "--link"],
    ...["--name", "guest", "--read", "#", "--publish", "chat"],
  );
  const profile = await h.newProfile(t, browser);

  const first = await h.openTab(profile, web.link);
  await shows(first, "#gate-title", "You need an invitation");
  await first.goto(await invite.line());
  await invite.succeeded();
  await shows(first, "#connection", "Online");
  await shows(first, "#own-name", "guest");
  assert.equal(await first.evaluate(() => location.hash), "");
  await shows(first, "#board-warning", "Your invitation lacks the right “publish:whiteboard”.");
  await first.reload();
  await shows(first, "#connection", "Online");

  const second = await h.openTab(profile, web.link);
  await shows(second, "#connection", "Online");
  const [rights, error] = await second.evaluate(async (ticket) => {
    const mesh = await (await import("./peerchannel.js")).join(ticket);
    const refused = await mesh.channel("news").publish("x").catch(String);
    await mesh.leave();
    return [mesh.rights, refused];
  }, web.ticket);
  assert.equal(rights, "publish:chat read:#");
  assert.match(error, /PublishError.*publish:news/);

  const reader = new h.Command(
    t,
    "subscribe",
    h.MESH,
    "-c",
    "chat",
    "--history",
    "9",
    "--count",
    "1",
    ...network,
  );
  const sealed = await second.evaluate(async (ticket) => {
    const mesh = await (await import("./peerchannel.js")).join(ticket);
    await mesh.channel("chat").publish("from the page");
    globalThis.running = mesh;
    globalThis.reading = mesh.channel("report").subscribe();
    return mesh.sealedChannels;
  }, web.ticket);
  assert.deepEqual(sealed, ["#"]);
  assert.match(await reader.line(), /guest.*from the page/);
  await new h.Command(t, "publish", h.MESH, "-c", "report", "to the page", ...network).succeeded();
  const received = await second.evaluate(async () => {
    for await (const item of await globalThis.reading) return item.text;
  });
  assert.equal(received, "to the page");

  const wider = ["--read", "#", "--publish", "#"];
  await new h.Command(t, "set-rights", h.MESH, "guest", ...wider, ...network).succeeded();
  const current = () => second.evaluate(() => globalThis.running.rights);
  await h.eventually(async () => assert.equal(await current(), "publish:# read:#"));

  await new h.Command(t, "expel", h.MESH, "guest", ...network).succeeded();
  await shows(second, "#gate-title", "The mesh declined this browser");
});

h.test(
  "the page names the rights that its member lacks, and shows no reordering controls",
  async (t) => {
    const credential = ["--member-file", join(h.temporaryFolder(t), "owner.member")];
    await new h.Command(t, "create", h.MESH, ...credential).succeeded();
    const web = await h.startWeb(t, { credential });
    const network = [
      ...credential,
      "--listen",
      "127.0.0.1:0",
      "--resolver",
      `ticket:${web.ticket}`,
    ];
    const invite = new h.Command(
      t,
      ...["invite", h.MESH, ...network, "--ws-listen", "127.0.0.1:0", "--link"],
      ...["--name", "viewer", "--read", "chat"],
    );
    const page = await h.openTab(await h.newProfile(t, browser), await invite.line());
    await shows(page, "#connection", "Online");
    await shows(page, "#composer-rights", "Your invitation lacks the right “publish:chat”.");
    const both = "“read:whiteboard” and “publish:whiteboard”";
    await shows(page, "#board-warning", `Your invitation lacks the rights ${both}.`);
    assert.ok(await page.evaluate(() => document.querySelector("#message").disabled));

    await new h.Command(t, "publish", h.MESH, "-c", "chat", "a\u202eb", ...network).succeeded();
    await shows(page, "#log .text", "a\ufffdb");
  },
);
