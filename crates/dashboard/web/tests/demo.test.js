// The page of `peerchannel demo --dashboard`, whose nodes publish all the time.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { DashboardPage } from "./dashboard-page.js";
import { Command, eventually, launchBrowser } from "./harness.js";

let browser, demo, url;

before(async () => {
  demo = new Command("demo", "--dashboard", "--nodes", "5");
  url = await demo.firstLine();
  browser = await launchBrowser();
});

after(() => Promise.all([browser?.close(), demo?.kill()]));

/** Opens the page and waits for the mesh to settle. `other` is a member besides the observer. */
async function open(t) {
  const dashboard = await DashboardPage.open(t, browser, url);
  const { observer, size } = await eventually(async () => {
    const topology = await (await fetch(`${url}api/topology`)).json();
    assert.ok(topology.size >= 5);
    return topology;
  });
  const members = await dashboard.fullyConnected(size);
  const other = members.find(({ node }) => node !== observer);
  return { dashboard, page: dashboard.page, members, other };
}

test("a member can be found and selected in the graph, by search and by keyboard", async (t) => {
  const { dashboard, page, members, other } = await open(t);
  await dashboard.shows("#graph-labels .link", /\d ms.*B\/s$/);

  await dashboard.click(other.node);
  await dashboard.shows("#details-name", other.name);
  assert.equal(await page.locator("#details-links tr").count(), members.length - 1);
  for (const { ends, classes } of (await dashboard.graph()).edges) {
    assert.equal(classes.includes("selected"), ends.includes(other.node));
  }
  await page.keyboard.press("Escape");
  assert.equal(await page.locator("#details").isVisible(), false);

  // The rows may have changed places since the page was opened.
  const [first, second] = await dashboard.members();
  await dashboard.row(first.node).getByRole("button").press("ArrowDown");
  await page.keyboard.press("Enter");
  await dashboard.shows("#details-name", second.name);

  await page.getByLabel("Search members").fill(other.node.slice(0, 10));
  assert.deepEqual(
    (await dashboard.members()).map(({ node }) => node),
    [other.node],
  );
});

test("updates keep the selection, the focus, the scroll position and a click", async (t) => {
  const { dashboard, page, members } = await open(t);
  const order = async () => (await dashboard.members()).map(({ node }) => node);
  // Rates change with every update, and in this order the rows change places with them.
  await page.locator("#members-head").getByRole("button", { name: "Out" }).click();

  const { x, y } = await page.locator("#members-rows").boundingBox();
  await page.mouse.move(x + 40, y + 10);
  await page.mouse.down();
  const pressed = await order();
  const button = dashboard.row(pressed[0]).getByRole("button");
  await dashboard.updates(1);
  assert.deepEqual(await order(), pressed);
  await page.mouse.up();
  await dashboard.shows("#details-facts dd", pressed[0]);

  const tail = page.locator("#tail-rows");
  await eventually(async () =>
    assert.ok(await tail.evaluate((list) => list.scrollHeight > list.clientHeight + 40)),
  );
  const top = await tail.evaluate((list) => {
    list.scrollTop = 10;
    return list.firstChild.textContent;
  });
  await button.focus();
  const selection = await page
    .locator("#details-facts dd", { hasText: "/s" })
    .last()
    .evaluate((cell) => {
      getSelection().selectAllChildren(cell);
      return cell.textContent;
    });
  await page.locator("#tail-newer").waitFor();
  await dashboard.updates(2);
  assert.equal(await page.evaluate(() => getSelection().toString()), selection);
  assert.ok(await button.evaluate((element) => element === document.activeElement));
  assert.deepEqual(await tail.evaluate((list) => [list.scrollTop, list.firstChild.textContent]), [
    10,
    top,
  ]);
  assert.equal((await order()).length, members.length);
});

test("a selection survives an update that is drawn before its event", async (t) => {
  const { dashboard, page, other } = await open(t);
  await dashboard.row(other.node).click();
  const cell = page.locator("#details-facts dd", { hasText: "/s" }).last();
  const selections = await cell.evaluate((element) => {
    element.textContent = "outdated";
    getSelection().selectAllChildren(element);
    const selected = getSelection().toString();
    // This draws the page synchronously.
    document.querySelector("input[type=search]").dispatchEvent(new Event("input"));
    return [selected, getSelection().toString()];
  });
  assert.deepEqual(selections, ["outdated", "outdated"]);
});

test("partitions, slow members and relayed links stand out", async (t) => {
  const { dashboard, page, members } = await open(t);
  const [slow, cutOff] = members.slice(-2);
  // None of these occurs on loopback, so they are written into the server's updates.
  await page.addInitScript(
    ([slowId, cutOffId]) => {
      const parse = JSON.parse;
      JSON.parse = (text) => {
        const value = parse(text);
        const topology = value?.topology;
        if (!topology) return value;
        topology.partitions = 2;
        topology.members.find(({ node }) => node === slowId).slow = "its queue is full";
        topology.members.find(({ node }) => node === cutOffId).partition = 1;
        topology.links = topology.links.filter(({ a, b }) => a !== cutOffId && b !== cutOffId);
        topology.links[0].path = "relayed";
        return value;
      };
    },
    [slow.node, cutOff.node],
  );
  await page.reload();

  await dashboard.shows(
    "#banners p",
    new RegExp(`partitioned.*2 groups of ${members.length - 1} and 1 members`),
  );
  await dashboard.shows("#slow-rows li", `${slow.name}its queue is full`);
  await dashboard.shows("#graph-labels .link", /ms relayed/);
  await dashboard.shows("#graph-labels .region", "partition 2");
  assert.deepEqual(
    (await dashboard.members()).slice(0, 2).map(({ node, state }) => [node, state]),
    [
      [slow.node, "slow"],
      [cutOff.node, "partition 2"],
    ],
  );
});

test("the graph keeps the user's zoom until it is fitted again", async (t) => {
  const { dashboard, page } = await open(t);
  const zoom = async () => (await dashboard.graph()).zoom;
  const fitted = await zoom();
  await page.locator("#graph").hover();
  await page.mouse.wheel(0, -120);
  await dashboard.updates(1);
  assert.ok((await zoom()) > 1.1 * fitted);
  await page.getByRole("button", { name: "Fit" }).click();
  assert.equal(await zoom(), fitted);
});

test("the theme follows the system until it is toggled", async (t) => {
  const { page } = await open(t);
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.emulateMedia({ colorScheme: "dark" });
  await eventually(async () => assert.notEqual(await background(), light));
  await page.getByRole("button", { name: "Light theme" }).click();
  await page.reload();
  assert.equal(await background(), light);
});

test("a node killed from the page disappears, and the mesh heals", async (t) => {
  const { dashboard, page, members, other } = await open(t);
  await dashboard.row(other.node).click();
  await page.getByRole("button", { name: "Kill selected node" }).click();

  await dashboard.shows("#events-rows .body", `${other.name} failed`);
  const survivors = await dashboard.fullyConnected(members.length - 1);
  assert.deepEqual(
    survivors.map(({ node }) => node),
    members.filter((member) => member !== other).map(({ node }) => node),
  );
  assert.equal(await page.locator("#details").isVisible(), false);
  assert.equal(await page.locator("#banners").textContent(), "");

  await page.getByRole("button", { name: "Add node" }).click();
  await dashboard.fullyConnected(members.length);
});
