// The page of `peerchannel web`, used with a mouse and a keyboard.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { after } from "node:test";
import * as h from "./harness/index.js";

const browser = await h.launchBrowser();
after(() => browser.close());

const DESKTOP = { width: 1280, height: 800 };
const PHONE = { width: 360, height: 640 };

const MESSAGES = "#log .text";
const PEOPLE = ".person-name";

/** Opens a link in a new profile. The test fails if the page has an uncaught error or violates its policy. */
async function open(t, link, viewport = DESKTOP) {
  const page = await h.openTab(await h.newProfile(t, browser), "about:blank");
  await (page.setViewportSize?.(viewport) ?? page.setViewport(viewport));
  await page.goto(link);
  const violations = () => page.logs.filter((line) => /Content.Security.Policy/.test(line));
  h.checkAtEnd(t, () => assert.deepEqual([...page.problems, ...violations()], []));
  return page;
}

async function openOnline(t, link, viewport) {
  const page = await open(t, link, viewport);
  await shows(page, "#connection", ["Online"]);
  return page;
}

/** Starts `web`, and a native member of its mesh. */
async function startMesh(t) {
  const web = await h.startWeb(t, { credential: ["--open"] });
  const native = await h.startMember(t, { resolver: `ticket:${web.ticket}`, listener: false });
  await native.event({ event: "online" });
  return { web, native };
}

/** Returns the text, or an attribute, of the matching elements that are rendered. */
function visible(page, selector, attribute) {
  return page.evaluate(
    ([all, name]) =>
      [...document.querySelectorAll(all)]
        .filter((it) => it.checkVisibility())
        .map((it) => (name ? it.getAttribute(name) : it.textContent)),
    [selector, attribute],
  );
}

function shows(page, selector, expected, attribute) {
  return h.eventually(async () =>
    assert.deepEqual(await visible(page, selector, attribute), expected),
  );
}

const showsStrokes = (page, paths) => shows(page, "#strokes path", paths, "d");

/** Replaces the text of a field, and presses Enter. */
async function enter(page, selector, text) {
  await page.click(selector);
  await page.evaluate(
    ([field, value]) => {
      document.querySelector(field).select();
      document.execCommand("insertText", false, value);
    },
    [selector, text],
  );
  await page.keyboard.press("Enter");
}

async function rename(page, name) {
  await page.click("#rename");
  await enter(page, "#name", name);
  await shows(page, ".person:first-child .person-name", [name]);
  await shows(page, "#connection", ["Online"]);
}

/** Presses the mouse at the first point and moves it through the others, which are in board units. */
async function drag(page, ...points) {
  const box = await page.evaluate(() =>
    document.querySelector("#board").getBoundingClientRect().toJSON(),
  );
  for (const [index, [x, y]] of points.entries()) {
    await page.mouse.move(box.x + (x * box.width) / 2000, box.y + (y * box.height) / 2000);
    if (index === 0) await page.mouse.down();
  }
}

const stroke = (points, more) => JSON.stringify({ time: 1, color: 0, width: 0, points, ...more });
const strokeKey = (number) => number.toString(16).padStart(16, "0");

h.test("two pages and `peerchannel chat` share messages, history and presence", async (t) => {
  const credential = h.passwordOptions(t);
  const web = await h.startWeb(t, { credential });
  const terminal = new h.Command(
    t,
    ...["chat", h.MESH, "--name", "cy", "--listen", "127.0.0.1:0"],
    ...["--resolver", `ticket:${web.ticket}`, ...credential],
  );
  const ann = await openOnline(t, web.link);
  await rename(ann, "ann");
  await shows(ann, PEOPLE, ["ann", "cy", "web"]);
  await enter(ann, "#message", "from a page");
  await terminal.line((line) => line === "ann: from a page");
  await shows(ann, ".receipt", ["Delivered"]);
  terminal.stdin.write("from a terminal\n/away lunch\n");
  await shows(ann, MESSAGES, ["from a page", "from a terminal"]);

  // The QR code has the ticket in upper case.
  const bob = await openOnline(t, web.link.replace(web.ticket, web.ticket.toUpperCase()));
  await shows(bob, MESSAGES, ["from a page", "from a terminal"]);
  await rename(bob, "bob");
  await enter(bob, "#message", "from another page");
  const all = ["from a page", "from a terminal", "from another page"];
  for (const page of [ann, bob]) await shows(page, MESSAGES, all);
  await shows(ann, ".author", ["You", "cy", "bob"]);
  await shows(ann, ".person-details", ["You", "Browser", "Native · away: lunch", "Native"]);
  await shows(bob, ".loss", []);

  terminal.stdin.end();
  await ann.reload();
  await shows(ann, MESSAGES, all);
  await shows(ann, PEOPLE, ["ann", "bob", "web"]);

  // A new name repeats no message, and a name that is taken is told apart.
  await ann.click("#rename");
  await enter(ann, "#name", "bob");
  await h.eventually(async () => assert.match((await visible(ann, ".author"))[2], /^bob#\w{10}$/));
  await enter(bob, "#message", "last");
  await shows(ann, MESSAGES, [...all, "last"]);
});

h.test("a page gets the history from other pages if its listener joined late", async (t) => {
  const first = await h.startWeb(t, { credential: ["--open"] });
  const ann = await openOnline(t, first.link);
  await enter(ann, "#message", "before");
  await shows(ann, ".receipt", ["Delivered"]);
  const resolver = `ticket:${first.ticket}`;
  const second = await h.startWeb(t, { credential: ["--open"], resolver });
  await h.eventually(async () => assert.equal((await visible(ann, PEOPLE)).length, 3));
  await first.kill();
  // Until the page has moved to the second listener, nobody can reach it.
  await h.eventually(async () => assert.equal((await visible(ann, PEOPLE)).length, 2));
  await enter(ann, "#message", "after");
  await shows(ann, "[data-state=delivered] .text", ["before", "after"]);
  await shows(await openOnline(t, second.link), MESSAGES, ["before", "after"]);
});

h.test("names and messages stay text, and nothing overflows on a phone", async (t) => {
  const web = await h.startWeb(t, { credential: ["--open"] });
  const name = `<img src=x onerror=alert(1)>\u202e${"W".repeat(30)}`;
  const options = { name, resolver: `ticket:${web.ticket}`, listener: false };
  const native = await h.startMember(t, options);
  const page = await openOnline(t, web.link, PHONE);
  await native.event({ event: "online" });
  const texts = ["<b>bold</b><script>alert(1)</script> &amp;", "W".repeat(500), "\u202eשלום abc"];
  await native.publish("chat", [...texts, "x".repeat(60_000)]);
  await native.ask({ cmd: "publish", channel: "chat", payload_base64: "//4AAQ==" });
  await shows(page, ".note", ["Shortened from 60,000 bytes", "Binary message of 4 bytes"]);
  const withoutOverride = (text) => text.replace("\u202e", "\ufffd");
  await shows(page, MESSAGES, [...texts.map(withoutOverride), `${"x".repeat(4000)}…`, ""]);
  await shows(page, ".author", Array(5).fill(withoutOverride(name)));

  await page.click("#rename");
  await enter(page, "#name", "M".repeat(64));
  await shows(page, "#own-name", ["M".repeat(64)]);
  for (const view of ["chat", "whiteboard", "people"]) {
    await page.click(`#tabs [data-view=${view}]`);
    const outside = await page.evaluate(() =>
      [...document.querySelectorAll("#app *:not(#board *, .continued .heading *)")]
        .filter((it) => {
          const { left, right, bottom } = it.getBoundingClientRect();
          return (
            left < 0 ||
            right > innerWidth ||
            (Math.round(bottom) > innerHeight && !it.closest("#log"))
          );
        })
        .map((it) => `${it.tagName}#${it.id}.${it.classList}`),
    );
    assert.deepEqual(outside, [], view);
  }
  await shows(page, PEOPLE, ["M".repeat(64), withoutOverride(name), "web"]);
  const parsed = () => document.querySelectorAll("#app :is(img, b, script)").length;
  assert.equal(await page.evaluate(parsed), 0);
});

h.test("the log is bounded, and follows new messages only at its end", async (t) => {
  const { web, native } = await startMesh(t);
  const page = await openOnline(t, web.link);
  const hidden = () =>
    page.evaluate(() => {
      const { scrollHeight, scrollTop, clientHeight } = document.querySelector("#log-scroller");
      return scrollHeight - scrollTop - clientHeight;
    });
  await native.publish("chat", h.numbered("", 600));
  await shows(page, MESSAGES, h.numbered("", 500, 100));
  await h.eventually(async () => assert.ok((await hidden()) < 2));

  await page.evaluate(() => document.querySelector("#log-scroller").scrollBy(0, -2000));
  await shows(page, "#jump-label", ["Latest"]);
  await native.publish("chat", ["a", "b"]);
  await shows(page, "#jump-label", ["2 new"]);
  assert.ok((await hidden()) >= 2000);
  await page.click("#jump");
  await h.eventually(async () => assert.ok((await hidden()) < 2));
});

h.test("a wrong password shows nothing, and the page asks again", async (t) => {
  const web = await h.startWeb(t, { args: ["--no-admit"] });
  const ann = await open(t, web.link);
  await shows(ann, "#gate-title", ["Enter the password"]);
  await enter(ann, "#password", h.PASSWORD);
  await shows(ann, "#connection", ["Online"]);
  await enter(ann, "#message", "secret");
  await shows(ann, ".receipt", ["Delivered"]);

  const eve = await open(t, web.link);
  await shows(eve, "#gate-title", ["Enter the password"]);
  await enter(eve, "#password", "guess");
  await shows(eve, "#password-error", ["That password is wrong. Try again."]);
  const rows = () => document.querySelectorAll("#log li, #people li").length;
  assert.equal(await eve.evaluate(rows), 0);
  await enter(eve, "#password", h.PASSWORD);
  await shows(eve, MESSAGES, ["secret"]);
});

h.test("a link that cannot work says why", async (t) => {
  const credential = h.passwordOptions(t);
  const [web, brief, site] = await Promise.all([
    h.startWeb(t, { credential }),
    h.startWeb(t, { args: ["--lifetime", "1s"] }),
    h.startSite(t, { files: { "index.html": h.builtFile("index.html") } }),
  ]);
  const page = await open(t, site);
  const check = async (link, title) => {
    await page.goto("about:blank");
    await page.goto(link);
    await shows(page, "#gate-title", [title]);
  };
  await check(site, "You need an invitation");
  await check(web.link.slice(0, -3), "This link is damaged");
  await check(`${site}#kitchen`, "This link is damaged");

  await brief.line((line) => line !== brief.link);
  await check(brief.link, "This link is no longer valid");
  const ticketFile = join(h.temporaryFolder(t), "ticket");
  writeFileSync(ticketFile, web.ticket, { mode: 0o600 });
  await new h.Command(
    t,
    ...["invite", h.MESH, "--revoke", ticketFile, "--listen", "127.0.0.1:0", "--timeout", "60s"],
    ...["--resolver", `ticket:${web.ticket}`, ...credential],
  ).succeeded();
  await check(web.link, "This link is no longer valid");

  await web.kill();
  await check(`${site}#${web.ticket}`, "Cannot reach the mesh");

  const script = `delete globalThis.WebAssembly;${h.builtFile("page.js")}`;
  const files = { "index.html": h.builtFile("index.html"), "page.js": script };
  await check(
    `${await h.startSite(t, { files })}#${web.ticket}`,
    "This browser cannot run the page",
  );
});

h.test("behind a proxy's path prefix, messages survive an outage and a reload", async (t) => {
  const { link, line } = await startBehindProxy(t);
  line.cut();
  const page = await open(t, link);
  await shows(page, "#gate-title", ["Cannot reach the mesh"]);
  const restore = async () => {
    line.restore();
    await page.evaluate(() => void dispatchEvent(new Event("online")));
    await shows(page, "#connection", ["Online"]);
  };
  const writeOffline = async (text) => {
    line.cut();
    await shows(page, "#connection", ["Offline"]);
    await enter(page, "#message", text);
    await shows(page, ".unconfirmed .receipt", ["Sending…"]);
  };
  await restore();
  assert.equal(await page.evaluate(() => isSecureContext), !h.ADDRESS);

  await writeOffline("first");
  await restore();
  await shows(page, ".receipt", ["Delivered"]);

  await writeOffline("second");
  await page.keyboard.type("a draft");
  await page.reload();
  await restore();
  await shows(page, MESSAGES, ["first", "second"]);
  assert.equal(await page.evaluate(() => document.querySelector("#message").value), "a draft");
  await page.click("[data-state=failed] button");
  await shows(page, ".receipt", ["Delivered"]);
  await shows(await openOnline(t, link), MESSAGES, ["first", "second"]);
});

h.test("messages that nobody retained for an offline page are reported in place", async (t) => {
  const args = ["--tuning", "retention_bytes=65536"];
  const { link, line, ticket } = await startBehindProxy(t, args);
  const native = await h.startMember(t, { resolver: `ticket:${ticket}`, listener: false, args });
  await native.event({ event: "online" });
  const page = await openOnline(t, link);
  await native.publish("chat", ["before"]);
  await shows(page, MESSAGES, ["before"]);

  line.cut();
  await shows(page, "#connection", ["Offline"]);
  await native.publish("chat", [...h.numbered("x".repeat(2000), 100), "after"]);
  line.restore();
  await page.evaluate(() => void dispatchEvent(new Event("online")));
  await h.eventually(async () => assert.equal((await visible(page, MESSAGES)).at(-1), "after"));
  const rows = await visible(page, `${MESSAGES}, .loss`);
  assert.equal(rows[0], "before");
  assert.match(rows[1], /^Missing here: \d+ messages? from native$/);
});

/** Starts `web` under a path prefix. A page's only way in is the `line` behind the listener next to it. */
async function startBehindProxy(t, args = []) {
  const deadEnd = await h.startLine(t, 0);
  deadEnd.cut();
  const options = { credential: ["--open"], args: ["--ws-url", deadEnd.url, ...args] };
  const { url, ticket } = await h.startWeb(t, options);
  const line = await h.startLine(t, new URL(url).port);
  const host = h.ADDRESS ?? "127.0.0.1";
  const port = await startProxy(t, host, url, line.url);
  return { link: `http://${host}:${port}/chat/#${ticket}&open`, line, ticket };
}

/** Serves `/chat/` from one server, and its WebSockets from another. Returns its port. */
function startProxy(t, host, pagesUrl, socketsUrl) {
  const forward = ({ url, headers }, target) =>
    request(target.replace("ws", "http") + url.replace(/^\/chat/, ""), { headers }).end();
  const server = createServer((incoming, response) => {
    if (!incoming.url.startsWith("/chat/")) return response.writeHead(404).end();
    once(forward(incoming, pagesUrl), "response").then(
      ([answer]) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)),
      () => response.destroy(),
    );
  });
  server.on("upgrade", (incoming, client) => {
    client.on("error", () => {});
    if (incoming.url !== "/chat/peerchannel") return client.destroy();
    once(forward(incoming, socketsUrl), "upgrade").then(
      ([{ headers }, socket, head]) => {
        const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
        client.write(`HTTP/1.1 101 Switching Protocols\r\n${lines.join("")}\r\n`);
        client.write(head);
        socket.on("error", () => {}).on("close", () => client.destroy());
        client.on("close", () => socket.destroy());
        socket.pipe(client).pipe(socket);
      },
      () => client.destroy(),
    );
  });
  t.after(() => server.close().closeAllConnections());
  return h.listen(server, host);
}

h.test("pages draw, erase, undo and clear one whiteboard, which a late page sees", async (t) => {
  const web = await h.startWeb(t);
  const [ann, bob] = [await openOnline(t, web.link), await openOnline(t, web.link)];
  const strokes = (page) => visible(page, "#strokes path", "d");

  // A stroke is shared before it ends.
  await drag(ann, [200, 200], [600, 300], [900, 200]);
  await showsStrokes(bob, await visible(ann, "#draft", "d"));
  await ann.mouse.up();
  await bob.click("[aria-label=Red]");
  await drag(bob, [200, 1000], [1800, 1000]);
  await bob.mouse.up();
  await showsStrokes(ann, await strokes(bob));
  await ann.evaluate(() => document.querySelector("#board").focus());
  for (const key of ["ArrowDown", "Enter", "ArrowRight", "Enter"]) await ann.keyboard.press(key);
  const [first, second, third] = await strokes(ann);
  assert.equal(third, "M1000,1040L1040,1040");
  await showsStrokes(bob, [first, second, third]);
  await shows(ann, "#strokes path", ["ink-0", "ink-4", "ink-0"], "class");

  // Both positions of the eraser are far from the stroke that it crosses.
  await bob.click("[aria-label=Eraser]");
  await drag(bob, [400, 50], [400, 600]);
  await bob.mouse.up();
  await showsStrokes(ann, [second, third]);

  const late = await openOnline(t, web.link, PHONE);
  await late.click("#tabs [data-view=whiteboard]");
  await showsStrokes(late, [second, third]);

  await bob.click("#undo");
  await showsStrokes(late, [third]);
  await shows(bob, "#undo", [""], "disabled");
  await ann.reload();
  await showsStrokes(ann, [third]);

  await late.click("#clear");
  await late.click("#clear-cancel");
  assert.deepEqual(await strokes(late), [third]);
  await late.click("#clear");
  await late.click("#clear-confirm");
  for (const page of [ann, bob, late]) await showsStrokes(page, []);
});

h.test("the whiteboard ignores malformed values, and holds a bounded number", async (t) => {
  const { web, native } = await startMesh(t);
  const page = await openOnline(t, web.link);
  const set = (key, payload) =>
    native.send({ cmd: "publish", channel: "whiteboard", key, payload });
  const malformed = [
    ...["{", "null", "7", "[]", "{}", `${stroke([1, 1])}${" ".repeat(5000)}`],
    ...[[], [1], [1, 2, 3], [-1, 0], [0, 2001], [0.5, 0], ["1", "1"], [null, 0]].map((it) =>
      stroke(it),
    ),
    ...[{ length: 2 }, Array(514).fill(1)].map((it) => stroke(it)),
    stroke(Array(4).fill([0, 0, 2000, 2000]).flat()),
    ...[{ color: 6 }, { color: "red" }, { width: 3 }, { time: 1e300 }].map((it) =>
      stroke([1, 1], it),
    ),
  ];
  set(strokeKey(0), stroke([5, 5]));
  await showsStrokes(page, ["M5,5L5,5"]);
  malformed.forEach((payload, index) => set(strokeKey(index), payload));
  set("another key", stroke([1, 1]));
  set(strokeKey(100), stroke([10, 10, 20, 20]));
  await showsStrokes(page, ["M10,10L20,20"]);

  const numbers = Array.from({ length: 2001 }, (_, index) => index);
  for (const x of numbers) set(strokeKey(1000 + x), stroke([x, 0], { time: 2 + x }));
  const newest = numbers.slice(1).map((x) => `M${x},0L${x},0`);
  await showsStrokes(page, newest);
  await shows(page, "#board-warning", ["The board is full. Erase something to draw more."]);
  await page.reload();
  await showsStrokes(page, newest);
});
