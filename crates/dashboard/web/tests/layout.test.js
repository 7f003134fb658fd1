// The graph's layout, at sizes that are too large to start in a browser test.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Layout, SPACING } from "../src/layout.js";

const ASPECT = 2;

/** Members with six links each, numbered so that their order says nothing about their links. */
function mesh(size, partition = 0) {
  const id = (index) => `${partition}-${(index + size) % size}`;
  return Array.from({ length: size }, (_, index) => ({
    node: id(index * 37),
    partition,
    neighbors: [-3, -2, -1, 1, 2, 3].map((step) => id(index * 37 + step)),
  }));
}

const distance = (a, b) => Math.hypot(a.x - b.x, a.y - b.y);
const contains = (box, { x, y }) =>
  Math.abs(x - box.x) <= box.width / 2 + 1e-6 && Math.abs(y - box.y) <= box.height / 2 + 1e-6;

test("members keep their distance and stay within the bounds", () => {
  for (const size of [1, 2, 5, 14, 15, 50, 200, 512]) {
    const { positions, bounds } = new Layout().place(mesh(size), ASPECT);
    const points = [...positions.values()];
    assert.equal(points.length, size);
    for (const [index, point] of points.entries()) {
      assert.ok(contains(bounds, point), `${size} members`);
      assert.ok(
        points.slice(index + 1).every((other) => distance(point, other) > 0.5 * SPACING),
        `${size} members`,
      );
    }
  }
});

test("linked members are closer than others", () => {
  const members = mesh(200);
  const { positions } = new Layout().place(members, ASPECT);
  const mean = (othersOf) => {
    const lengths = members.flatMap((member) =>
      othersOf(member).map((id) => distance(positions.get(member.node), positions.get(id))),
    );
    return lengths.reduce((a, b) => a + b) / lengths.length;
  };
  assert.ok(mean(({ neighbors }) => neighbors) < 0.5 * mean(() => [...positions.keys()]));
});

test("no member moves when others join, leave or change their links", () => {
  const layout = new Layout();
  const members = mesh(200);
  const before = layout.place(members, ASPECT).positions;
  const stayed = members.slice(10).map((member) => ({ ...member, neighbors: ["0-1"] }));
  const after = layout.place(
    [{ node: "new", partition: 0, neighbors: [] }, ...stayed],
    ASPECT,
  ).positions;
  for (const { node } of stayed) assert.deepEqual(after.get(node), before.get(node));
});

test("a newcomer is placed on the side of its neighbors", () => {
  for (const side of [-1, 1]) {
    const layout = new Layout();
    const members = mesh(200);
    const { positions } = layout.place(members, ASPECT);
    const neighbors = [...positions]
      .sort(([, a], [, b]) => side * (b.x - a.x))
      .slice(0, 6)
      .map(([node]) => node);
    const placed = layout.place([...members, { node: "new", partition: 0, neighbors }], ASPECT);
    assert.ok(side * placed.positions.get("new").x > placed.bounds.width / 3);
  }
});

test("each partition has its own region, in which a failed member stays", () => {
  const layout = new Layout();
  const members = [...mesh(40, 0), ...mesh(20, 1), ...mesh(3, 2)];
  layout.place(members, ASPECT);
  const failed = members.map((member) =>
    member.node === "1-0" ? { ...member, partition: null } : member,
  );
  const { positions, regions } = layout.place(failed, ASPECT);
  for (const { node, partition } of members) {
    const within = regions.filter((region) => contains(region, positions.get(node)));
    assert.deepEqual(
      within.map((region) => region.partition),
      [partition],
    );
  }
});
