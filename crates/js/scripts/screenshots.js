// Writes docs/images/web.png: the page of `peerchannel web` on a desktop and on a phone.
// Usage: node scripts/screenshots.js [FOLDER], with the variables of tests/harness. FOLDER also gets every
// view at every width in both themes.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import * as h from "../tests/harness/index.js";

const OUTPUT = join(h.PACKAGE, "../../docs/images/web.png");
const OUTPUT_BYTES_MAX = 200_000;

const DESKTOP = { viewport: { width: 1200, height: 720 } };
const PHONE = { viewport: { width: 360, height: 700 }, isMobile: true, hasTouch: true };

const [INK, BLUE, GREEN, ORANGE, RED, PURPLE] = [0, 1, 2, 3, 4, 5];

const cleanups = [];
const t = { after: (cleanup) => cleanups.unshift(cleanup) };
try {
  await takeScreenshots(process.argv[2]);
} finally {
  for (const cleanup of cleanups) await cleanup();
}

async function takeScreenshots(folder) {
  const browser = await h.launchBrowser(["--disable-lcd-text"]);
  t.after(() => browser.close());
  const credential = h.passwordOptions(t);
  const web = await h.startWeb(t, { credential });
  const resolver = `ticket:${web.ticket}`;
  const native = await h.startMember(t, { name: "Tomás", credential, resolver, listener: false });
  const desktop = await openAs(browser, web.link, "Maya", DESKTOP);
  const phone = await openAs(browser, web.link, "Jonas", { ...PHONE, colorScheme: "dark" });
  const pages = [desktop, phone];

  const strokes = gardenPlan();
  for (const [time, stroke] of strokes.entries()) {
    const key = time.toString(16).padStart(16, "0");
    await native.publish("whiteboard", [JSON.stringify({ time, ...stroke })], { key });
  }
  for (const [author, text] of [
    [desktop, "I sketched the herb bed for the kitchen window. Thoughts?"],
    [phone, "Nice 🌱 Is there enough sun?"],
    [native, "The sill sensor averaged 6.5 hours a day last week."],
    [desktop, "Plenty. I added the sun for you ☀️"],
    [phone, "Then I vote for tomatoes!"],
    [desktop, "Deal. Planting on Saturday at 10."],
  ]) {
    if (author === native) await native.publish("chat", [text]);
    else await author.fill("#message", text).then(() => author.press("#message", "Enter"));
    for (const page of pages) await page.getByText(text).waitFor();
  }
  for (const page of pages) {
    await page
      .locator("#strokes path")
      .nth(strokes.length - 1)
      .waitFor({ state: "attached" });
    await page.locator(".unconfirmed").first().waitFor({ state: "detached" });
    await page.locator("#message").blur();
  }

  const png = await compose(browser, await desktop.screenshot(), await phone.screenshot());
  assert.ok(png.length <= OUTPUT_BYTES_MAX, `the image has ${png.length} bytes`);
  writeFileSync(OUTPUT, png);
  if (folder) await saveAllViews(folder, desktop, phone);
}

async function openAs(browser, link, name, options) {
  const profile = await h.newProfile(t, browser, { ...options, locale: "en-GB" });
  await profile.addInitScript((it) => localStorage.setItem("peerchannel page name", it), name);
  const page = await h.openTab(profile, link);
  await page.locator("[data-connection=online]").waitFor();
  return page;
}

async function compose(browser, desktop, phone) {
  const viewport = { width: 1656, height: 768 };
  const page = await (await h.newProfile(t, browser, { viewport })).newPage();
  const image = (png, style) =>
    `<img src="data:image/png;base64,${png.toString("base64")}" style="${style}">`;
  await page.setContent(`
    <body style="display: flex; gap: 28px; align-items: center; justify-content: center; height: 100vh; margin: 0; background: #e9eaf3">
      ${image(desktop, "border: 1px solid #c9ccd9; border-radius: 12px")}
      ${image(phone, "border: 11px solid #3a3f52; border-radius: 34px")}
    </body>`);
  return page.screenshot();
}

async function saveAllViews(folder, desktop, phone) {
  for (const colorScheme of ["light", "dark"]) {
    const save = (page, name) =>
      page.screenshot({ path: join(folder, `${name}-${colorScheme}.png`) });
    for (const page of [desktop, phone]) await page.emulateMedia({ colorScheme });
    for (const width of [900, 1200]) {
      await desktop.setViewportSize({ ...DESKTOP.viewport, width });
      await save(desktop, `desktop-${width}`);
    }
    for (const view of ["whiteboard", "people", "chat"]) {
      await phone.tap(`#tabs [data-view=${view}]`);
      await save(phone, `phone-${view}`);
    }
  }
}

/** Returns the strokes of a window box with three plants. */
function gardenPlan() {
  const line = (color, ...points) => ({ color, width: 1, points: points.map(Math.round) });
  const curve = (color, pointAt) =>
    line(color, ...Array.from({ length: 49 }, (_, index) => pointAt(index / 48)).flat());
  // A little uneven, like a loop drawn by hand.
  const loop = (color, [x, y], radius, turns = 1.04) =>
    curve(color, (share) => {
      const angle = 2 * Math.PI * turns * share - 2;
      const r = radius * (0.97 + 0.07 * share + 0.02 * Math.sin(3 * angle));
      return [x + r * Math.cos(angle), y + 0.95 * r * Math.sin(angle)];
    });
  const leaf = ([x, y], angle, length) =>
    curve(GREEN, (share) => {
      const along = length * Math.sin(Math.PI * share) ** 2;
      const across = 0.33 * length * Math.sin(2 * Math.PI * share) * Math.sin(Math.PI * share);
      const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
      return [x + along * cos - across * sin, y + along * sin + across * cos];
    });
  const rays = Array.from({ length: 9 }, (_, index) => {
    const at = (r) => [380 + r * Math.cos(index * 0.7), 390 + r * Math.sin(index * 0.7)];
    return line(ORANGE, ...at(185), ...at(255 + 20 * (index % 2)));
  });
  return [
    line(INK, 250, 1420, 1000, 1408, 1760, 1424, 1690, 1730, 1000, 1742, 325, 1728, 245, 1400),
    line(INK, 290, 1500, 1000, 1492, 1725, 1505),
    curve(BLUE, (share) => [440 + 1130 * share, 1620 + 22 * Math.sin(30 * share)]),
    line(GREEN, 520, 1410, 510, 1230, 530, 1060),
    ...[leaf([515, 1300], -2.7, 210), leaf([515, 1240], -0.5, 210), leaf([530, 1070], -1.6, 200)],
    ...[-110, -40, 35, 105].map((lean) =>
      curve(GREEN, (share) => [
        930 + lean * (0.3 + share ** 2),
        1405 - (420 - Math.abs(lean)) * share,
      ]),
    ),
    ...[loop(PURPLE, [875, 990], 32), loop(PURPLE, [980, 985], 32)],
    curve(GREEN, (share) => [1430 + 25 * Math.sin(6 * share), 1410 - 720 * share]),
    ...[leaf([1420, 740], -2.4, 170), leaf([1420, 720], -0.8, 180), leaf([1452, 1290], -0.3, 170)],
    ...[
      line(GREEN, 1410, 900, 1330, 880, 1295, 925),
      line(GREEN, 1425, 1010, 1520, 940, 1565, 975),
    ],
    ...[loop(RED, [1290, 990], 68), loop(RED, [1575, 1045], 72)],
    ...[loop(ORANGE, [380, 390], 130), ...rays],
    { ...loop(BLUE, [1440, 900], 390, 1.1), width: 0 },
    curve(ORANGE, (share) => [740 + 380 * share, 370 + 160 * share ** 2]),
    line(ORANGE, 1085, 440, 1128, 538, 1020, 535),
  ];
}
