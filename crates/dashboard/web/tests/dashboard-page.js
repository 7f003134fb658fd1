// What the tests read from the dashboard's page, and do to it.

import assert from "node:assert/strict";
import { eventually, newPage } from "./harness.js";

export class DashboardPage {
  /** Opens the page for one test. The test fails if the page logs a problem that is not `expected`. */
  static async open(t, browser, url, { expected = /^$/, prepare } = {}) {
    const { page, problems } = await newPage(browser, url);
    t.after(async () => {
      const unexpected = problems.filter((problem) => !expected.test(problem));
      await page.close();
      assert.deepEqual(unexpected, []);
    });
    await prepare?.(page);
    await page.goto(url);
    return new DashboardPage(page);
  }

  constructor(page) {
    this.page = page;
  }

  row(node) {
    return this.page.locator(`#members-rows tr[data-node="${node}"]`);
  }

  /** The rows of the members table. */
  members() {
    return this.page.locator("#members-rows tr").evaluateAll((rows) =>
      rows.map(({ dataset, cells }) => ({
        node: dataset.node,
        name: cells[0].textContent,
        state: cells[1].textContent,
        links: Number(cells[2].textContent),
      })),
    );
  }

  /** What Cytoscape draws, read from the instance that it registers on its container. */
  graph() {
    return this.page.locator("#graph").evaluate(({ _cyreg: { cy } }) => ({
      zoom: cy.zoom(),
      nodes: cy.nodes().map((node) => ({
        id: node.id(),
        classes: node.classes(),
        ...node.renderedPosition(),
        moving: node.animated(),
      })),
      edges: cy.edges().map((edge) => ({
        ends: [edge.source().id(), edge.target().id()],
        classes: edge.classes(),
      })),
    }));
  }

  /** Moves the pointer onto a member in the graph, once it has come to rest. */
  async pointAt(node) {
    const { x, y } = await eventually(async () => {
      const found = (await this.graph()).nodes.find(({ id }) => id === node);
      assert.equal(found.moving, false);
      return found;
    });
    const box = await this.page.locator("#graph").boundingBox();
    await this.page.mouse.move(box.x + x, box.y + y, { steps: 2 });
    return { x, y };
  }

  /** Clicks a member in the graph, and aims again if an update moved it before the button went down. */
  click(node) {
    return eventually(async () => {
      const aimed = await this.pointAt(node);
      await this.page.mouse.down();
      const { x, y } = (await this.graph()).nodes.find(({ id }) => id === node);
      await this.page.mouse.up();
      assert.deepEqual({ x, y }, aimed);
    });
  }

  /** Waits until table and graph show `size` healthy, fully connected members. */
  fullyConnected(size) {
    return eventually(async () => {
      const members = await this.members();
      assert.deepEqual(
        members.map(({ state, links }) => ({ state, links })),
        Array(size).fill({ state: "OK", links: size - 1 }),
      );
      const { nodes, edges } = await this.graph();
      assert.deepEqual(nodes.map(({ id }) => id).sort(), members.map(({ node }) => node).sort());
      assert.equal(edges.length, (size * (size - 1)) / 2);
      return members;
    });
  }

  /** Waits until the page has received `count` more updates. */
  updates(count) {
    return this.page.evaluate(
      (wanted) =>
        new Promise((done, fail) => {
          // A second stream ticks with the page's own. Its first event comes at once.
          const source = new EventSource("api/updates");
          let seen = 0;
          source.onerror = () => fail(new Error("the stream ended"));
          source.onmessage = () => ++seen > wanted + 1 && done(source.close());
        }),
      count,
    );
  }

  async publish(channel, text) {
    await this.page.getByLabel("Channel to publish on").fill(channel);
    await this.page.getByLabel("Message to publish").fill(text);
    await this.page.getByRole("button", { name: "Publish", exact: true }).click();
  }

  /** Waits until an element that matches `selector` has exactly this text, or matches this pattern. */
  shows(selector, text) {
    return eventually(async () => {
      const texts = await this.page.locator(selector).allTextContents();
      const found = texts.some((actual) =>
        text instanceof RegExp ? text.test(actual) : actual === text,
      );
      assert.ok(found, `${selector} shows ${JSON.stringify(texts)}, not ${text}`);
    });
  }
}
