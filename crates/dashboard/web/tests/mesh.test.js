// The page of `peerchannel dashboard`, watching a mesh of separate processes on loopback.

import assert from "node:assert/strict";
import { mkdtemp, readFile, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, beforeEach, test } from "node:test";
import { DashboardPage } from "./dashboard-page.js";
import { Command, eventually, launchBrowser } from "./harness.js";

let browser;
const stores = await mkdtemp(join(tmpdir(), "peerchannel-"));
const commands = [];
const stopCommands = () => Promise.all(commands.splice(0).map((command) => command.kill()));

before(async () => (browser = await launchBrowser()));
// Not `afterEach`: that would stop the server while its page is still open and logging errors.
beforeEach(stopCommands);
after(async () => {
  await Promise.all([browser?.close(), stopCommands()]);
  await rm(stores, { recursive: true });
});

/** Starts a mesh of one node, `ann`, and a dashboard, and opens its page. */
async function open(t, options) {
  let resolver = "none";
  function start(subcommand, ...args) {
    const command = new Command(
      subcommand,
      "test",
      "--open",
      "--listen",
      "127.0.0.1:0",
      "--resolver",
      resolver,
      ...args,
    );
    commands.push(command);
    return command;
  }
  async function startNode(name, ...args) {
    const command = start("node", "--json", `--name=${name}`, ...args);
    const { node, addr } = JSON.parse(await command.firstLine());
    return { command, node, addr };
  }

  const ann = await startNode("ann");
  resolver = `static:${ann.addr}`;
  const server = start("dashboard");
  const dashboard = await DashboardPage.open(t, browser, await server.firstLine(), options);
  await dashboard.fullyConnected(2);
  return { dashboard, page: dashboard.page, server, ann, start, startNode };
}

test("a killed process is reported as failed, and disappears from table and graph", async (t) => {
  const { dashboard, page, startNode } = await open(t);
  const bob = await startNode("bob");
  await dashboard.fullyConnected(3);
  await dashboard.shows("#graph-labels .text", "bob");
  assert.equal(await page.locator("#demo").isVisible(), false);

  await bob.command.kill();
  await eventually(async () => {
    assert.deepEqual((await dashboard.members())[0], {
      node: bob.node,
      name: "bob",
      state: "failed",
      links: 0,
    });
    assert.ok(
      (await dashboard.graph()).nodes.find(({ id }) => id === bob.node).classes.includes("failed"),
    );
  });
  await dashboard.shows("#events-rows .body", "bob failed");
  const survivors = await dashboard.fullyConnected(2);
  assert.ok(survivors.every(({ node }) => node !== bob.node));
  assert.doesNotMatch(await page.locator("#graph-labels").textContent(), /bob/);
});

test("a message published from the page reaches a subscriber; a refused one is kept", async (t) => {
  const { dashboard, page, start } = await open(t, { expected: /status of 4\d\d/ });
  const subscriber = start("subscribe", "--channel", "chat", "--json");
  await dashboard.fullyConnected(3);
  const box = page.getByLabel("Message to publish");

  await dashboard.publish("c".repeat(200), "dinner is ready");
  await dashboard.shows("#publish-status.bad", /channel/i);
  assert.equal(await box.inputValue(), "dinner is ready");

  await dashboard.publish("chat", "dinner is ready");
  const { channel, payload } = JSON.parse(await subscriber.firstLine());
  assert.deepEqual({ channel, payload }, { channel: "chat", payload: "dinner is ready" });
  await dashboard.shows("#tail-rows .payload", "dinner is ready");
  await eventually(async () => assert.equal(await box.inputValue(), ""));
});

test("the tail can be paused and limited to a channel", async (t) => {
  const { dashboard, page, ann } = await open(t);
  const payloads = () => page.locator("#tail-rows .payload").allTextContents();
  ann.command.send({ cmd: "publish", channel: "red", payload: "one" });
  await dashboard.shows("#tail-rows .payload", "one");

  await page.getByRole("button", { name: "Pause" }).click();
  ann.command.send({ cmd: "publish", channel: "blue", payload: "two" });
  await dashboard.shows("#channels-rows button", "blue");
  assert.deepEqual(await payloads(), ["one"]);
  await page.getByRole("button", { name: "Resume" }).click();
  await eventually(async () => assert.deepEqual(await payloads(), ["one", "two"]));

  await page.getByLabel("Channel to show").selectOption("blue");
  assert.deepEqual(await payloads(), ["two"]);
});

test("markup in names, channels and payloads stays text", async (t) => {
  const name = "<img src=x onerror=alert(1)>";
  const channel = '"><b>channel</b>';
  const payload = "<script>alert(2)</script><u>&amp;</u>";
  const { dashboard, page, startNode } = await open(t);
  // Members that the server finds in its first moments are counted in this line, not listed.
  await dashboard.shows("#events-rows .body", "the mesh has 2 members");
  const eve = await startNode(name);
  const proto = await startNode("__proto__");
  await dashboard.fullyConnected(4);
  eve.command.send({ cmd: "publish", channel, payload });
  proto.command.send({ cmd: "publish", channel: "__proto__", payload: "constructor" });
  const injected = () => page.locator("main :is(img, b, u, script)").count();

  for (const selector of ["#members-rows button", "#graph-labels .text", "#tail-rows .from"]) {
    await dashboard.shows(selector, name);
    await dashboard.shows(selector, "__proto__");
  }
  for (const selector of ["#channels-rows button", "#tail-channel option", "#tail-rows .channel"]) {
    await dashboard.shows(selector, channel);
    await dashboard.shows(selector, "__proto__");
  }
  await dashboard.shows("#tail-rows .payload", payload);
  await dashboard.shows("#events-rows .body", `${name} joined`);

  await dashboard.pointAt(eve.node);
  await dashboard.shows("#graph-tip div", name);
  assert.equal(await injected(), 0);
  await page.locator("#chart .u-over").hover();
  await dashboard.shows("#chart-tip .text", channel);
  await dashboard.row(eve.node).click();
  await dashboard.shows("#details-name", name);
  await dashboard.row(proto.node).click();
  await dashboard.shows("#details-links button", name);
  assert.equal(await injected(), 0);
});

test("a node with diagnostics turned off shows no data", async (t) => {
  const { dashboard, startNode } = await open(t);
  const { node } = await startNode("shy", "--no-diagnostics");
  await dashboard.shows(`tr[data-node="${node}"] .state`, "no data");
  await dashboard.shows("#graph-labels .label", "shyno data");
  await dashboard.row(node).click();
  await dashboard.shows("#details-reason", "No data: its diagnostics are turned off.");
});

test("the page reconnects, and says when it is offline, stale or without a server", async (t) => {
  const { dashboard, page, server, ann } = await open(t, {
    expected: /net::ERR_/,
    prepare: (opening) => opening.route("**/api/updates", (route) => route.abort(), { times: 1 }),
  });
  await dashboard.shows("#connection", "Live");
  ann.command.send({ cmd: "leave" });
  await dashboard.shows("#banners strong", "Offline.");

  server.signal("SIGSTOP");
  await dashboard.shows("#banners strong", "The data is stale.");
  server.signal("SIGCONT");
  await dashboard.shows("#connection", "Live");

  await server.kill();
  await dashboard.shows("#banners strong", "The dashboard server is gone.");
  await dashboard.publish("chat", "anyone?");
  await dashboard.shows("#publish-status", "The dashboard server did not answer.");
  assert.equal(await page.getByLabel("Message to publish").inputValue(), "anyone?");
});

test("an archive can be browsed, and is a problem while its store is absent", async (t) => {
  const { dashboard, page, ann, startNode } = await open(t);
  const options = ["--store", join(stores, "browsed"), "--keep", "<b>/#,bytes=20MB,age=30d"];
  const vault = await startNode("<u>vault", ...options);
  await dashboard.shows("#archives .rule", /^<b>\/#.* of 20 MB · for 30 d$/);
  await dashboard.shows("#graph-labels .label", "<u>vaultarchive");
  for (const payload of ["old", "<img src=x>"])
    ann.command.send({ cmd: "publish", channel: "<b>/a", key: "<u>", payload });
  await dashboard.shows("#archives .totals", /^2 messages · 1 value/);

  await page.locator("#archives .rule button").click();
  await dashboard.shows("#history-status", "2 messages.");
  await page.getByLabel("What to read").selectOption("values");
  await dashboard.shows("#history-status", "1 value.");
  await dashboard.shows("#history-rows .body", "key <u><img src=x>");
  await page.getByLabel("What to read").selectOption("since");
  await dashboard.shows("#history-status", "2 messages.");
  assert.equal(await page.locator(":is(main, dialog) :is(img, b, u)").count(), 0);
  await page.getByRole("button", { name: "Done" }).click();

  vault.command.send({ cmd: "leave" });
  await dashboard.fullyConnected(2);
  await dashboard.shows("#total-problems", "1");
  const restarted = await startNode("vault", ...options);
  await dashboard.shows("#total-problems", "0");
  restarted.command.send({ cmd: "leave" });
  await page.getByRole("button", { name: "Dismiss" }).click();
  await page.locator("#archives").waitFor({ state: "hidden" });
});

test("an MQTT listener is listed while it runs", async (t) => {
  const { dashboard, page, startNode } = await open(t);
  const { command } = await startNode("<u>site", "--mqtt-listen", "127.0.0.1:0");
  await dashboard.shows("#mqtt-rows td:first-child", "<u>site");
  const endpoints = await page.locator("#mqtt-rows td").first().getAttribute("title");
  assert.match(endpoints, /^mqtt:\/\/127\.0\.0\.1:[1-9]/);
  command.send({ cmd: "leave" });
  await page.locator("#mqtt").waitFor({ state: "hidden" });
});

test("the roster lists an offline member as text, and warns before it expires", async (t) => {
  function start(file, ...args) {
    const command = new Command(...args, "--member-file", join(stores, file));
    commands.push(command);
    return command;
  }
  const local = ["--listen", "127.0.0.1:0", "--resolver"];
  start("owner", "create", "plant");
  await eventually(() => readFile(join(stores, "owner")));
  const owner = start("owner", "node", "plant", "--json", ...local, "none");
  const { addr } = JSON.parse(await owner.firstLine());
  const server = start("owner", "dashboard", "plant", ...local, `static:${addr}`);
  const dashboard = await DashboardPage.open(t, browser, await server.firstLine());

  owner.send({ cmd: "invite", name: "<u>sensor", rights: "publish:a", lifetime_ms: 30_000 });
  const ticket = await eventually(
    () => owner.lines.map((line) => JSON.parse(line)).find((line) => line.ticket).ticket,
  );
  start("sensor", "enroll", ticket, "--listen", "127.0.0.1:0");
  await dashboard.shows("#roster-rows td", "<u>sensor");
  await dashboard.shows("#roster-rows td.bad", "expiring");
  await dashboard.page.getByText("peerchannel renew plant").waitFor();
});

test("a consumer group shows its backlog, workers and dead letters as text", async (t) => {
  const [group, channel] = ["<img src=x onerror=alert(1)>", "<b>orders"];
  const { dashboard, page, ann, startNode } = await open(t);
  await startNode("vault", "--store", join(stores, "groups"));
  await dashboard.shows("#archives .status", "OK");
  assert.equal(await page.locator("#groups").isVisible(), false);
  const row = (...cells) =>
    eventually(async () => {
      const shown = await page.locator("#groups-rows td").allTextContents();
      assert.deepEqual(shown, [group, channel, ...cells]);
    });

  for (const payload of ["<u>bad", "good", "held", "waiting"])
    ann.command.send({ cmd: "publish", channel, payload, key: "one at a time" });
  const { command: worker } = await startNode("<u>worker");
  const taken = (job) =>
    eventually(() => assert.ok(worker.lines.some((line) => JSON.parse(line).job === job)));
  worker.send({ cmd: "consume", group, channel, attempts: 1 });
  await taken(1);
  worker.send({ cmd: "fail", job: 1, reason: "no" });
  await taken(2);
  worker.send({ cmd: "ack", job: 2 });
  await taken(3);
  await row("2", "1", "1");
  const workers = page.locator("#groups-rows .workers");
  await eventually(async () =>
    assert.equal(await workers.getAttribute("title"), "<u>worker: 1 job"),
  );

  await dashboard.shows("#channels-rows button", /^\$groups\/\w+$/);
  assert.doesNotMatch(await page.locator("#tail-rows").textContent(), /\$groups/);

  await page.locator("#groups-rows button").click();
  await dashboard.shows("#history-rows .payload", "<u>bad");
  assert.equal(await page.locator(":is(main, dialog) :is(img, b, u)").count(), 0);

  worker.send({ cmd: "stop_consuming", group, ref: "stop" });
  await eventually(() => assert.ok(worker.lines.some((line) => JSON.parse(line).ref === "stop")));
  worker.send({ cmd: "ack", job: 3 });
  worker.send({ cmd: "leave" });
  await row("1", "0", "1");
  await dashboard.shows("#groups-rows .workers.bad", "0");
});

test("a damaged archive is a problem, and its history shows the gap", async (t) => {
  const folder = join(stores, "damaged");
  const first = await open(t, { expected: /net::ERR_/ });
  await first.startNode("vault", "--store", folder);
  await first.dashboard.shows("#archives .status", "OK");
  for (const [index, payload] of ["first", "the damaged one", "third"].entries()) {
    first.ann.command.send({ cmd: "publish", channel: "c", payload });
    await first.dashboard.shows("#archives .totals", new RegExp(`^${index + 1} message`));
  }
  // Any survivor would repair the store from its memory.
  await stopCommands();
  for (const name of (await readdir(folder)).filter((file) => file.endsWith(".log"))) {
    const content = await readFile(join(folder, name), "latin1");
    await writeFile(join(folder, name), content.replaceAll("damaged", "DAMAGED"), "latin1");
  }

  const { dashboard, page, startNode } = await open(t);
  await startNode("vault", "--store", folder);
  await page.locator("#archives .rule button").click();
  await dashboard.shows("#history-status", /^2 messages\. 1 gap\./);
  await dashboard.shows("#history-rows .gap", /1 message missing/);
  await dashboard.shows("#archives .reason", /^Lost to damage/);
  await dashboard.shows("#total-problems", "1");
});
