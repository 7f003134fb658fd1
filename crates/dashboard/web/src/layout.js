/**
 * @file Decides where each member is drawn.
 *
 * A mesh is close to a random graph, which a force-directed layout draws as a clump that shifts
 * with every new link. Here members occupy evenly spaced slots instead, and keep them:
 * a ring for a few members, and a sunflower spiral for many. Each partition has its own.
 */

/** The distance between neighboring slots, in graph coordinates. */
export const SPACING = 100;

/** Between these sizes a group keeps its shape, so that one member cannot flip it back and forth. */
const RING_MAX = 14;
const SPIRAL_MIN = 11;
/** Slots are assigned afresh once a group has grown or shrunk by this factor. */
const RESIZE_FACTOR = 1.6;
/** A smaller change in the view's aspect ratio, as when a banner appears, moves no member. */
const ASPECT_TOLERANCE = 1.2;
/** Later passes shorten the links very little. */
const PASSES_MAX = 20;
const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));

/**
 * @typedef {object} Placement
 * @property {Map<string, Point>} positions By member id.
 * @property {(Box & { partition: number })[]} regions The area of each partition.
 * @property {Box} bounds
 */

/** @typedef {{ node: string, partition: number | null, neighbors: string[] }} Vertex */

export class Layout {
  /** @type {Map<number, Group>} */
  #groups = new Map();
  #aspect = 0;

  /**
   * @param {Vertex[]} vertices In the order in which a new ring shows them.
   * @param {number} aspect The width of the view divided by its height.
   * @returns {Placement}
   */
  place(vertices, aspect) {
    this.#regroup(vertices);
    const groups = [...this.#groups].sort(([a], [b]) => a - b);
    if (ratio(aspect, this.#aspect) > ASPECT_TOLERANCE) this.#aspect = aspect;
    // The two largest groups share the width of the view.
    const [largest = 0, second = 0] = groups.map(([, { radius }]) => radius).sort((a, b) => b - a);
    const share = second > 0 ? largest / (largest + second) : 1;
    const stretch = Math.sqrt(Math.min(2.5, Math.max(0.6, this.#aspect * share)));
    const regions = groups.map(([partition, { radius }]) => {
      const margin = groups.length > 1 ? SPACING : 0;
      const [width, height] = [2 * radius * stretch + margin, (2 * radius) / stretch + margin];
      return { partition, x: 0, y: 0, width, height };
    });
    const bounds = pack(regions, this.#aspect);
    /** @type {Map<string, Point>} */
    const positions = new Map();
    for (const region of regions) {
      for (const [node, { x, y }] of this.#groups.get(region.partition)?.positions() ?? []) {
        positions.set(node, { x: region.x + x * stretch, y: region.y + y / stretch });
      }
    }
    return { positions, regions, bounds };
  }

  /** @param {Vertex[]} vertices */
  #regroup(vertices) {
    const known = new Set(vertices.map((vertex) => vertex.partition));
    /** @type {Map<number, Vertex[]>} */
    const partitions = new Map();
    for (const vertex of vertices) {
      // A member whose partition is unknown, such as a failed one, stays where it was.
      const partition =
        vertex.partition ??
        [...this.#groups].find(
          ([index, group]) => known.has(index) && group.has(vertex.node),
        )?.[0] ??
        0;
      if (!partitions.get(partition)?.push(vertex)) partitions.set(partition, [vertex]);
    }
    this.#groups = new Map(
      [...partitions].map(([partition, members]) => {
        const group = this.#groups.get(partition) ?? new Group();
        group.update(members);
        return [partition, group];
      }),
    );
  }
}

/** The slots of one partition, around the origin. */
class Group {
  /** @type {Map<string, number>} */
  #slots = new Map();
  #ring = true;
  /** The size of the group when its slots were last assigned afresh. */
  #arrangedSize = 0;

  /** @param {Vertex[]} vertices */
  update(vertices) {
    const size = vertices.length;
    const present = new Set(vertices.map((vertex) => vertex.node));
    const stayed = [...this.#slots].filter(([node]) => present.has(node));
    const joined = vertices.filter((vertex) => !this.#slots.has(vertex.node));
    this.#ring = this.#ring ? size <= RING_MAX : size < SPIRAL_MIN;

    if (this.#ring) {
      const order = [...stayed.map(([node]) => node), ...joined.map((vertex) => vertex.node)];
      this.#slots = new Map(order.map((node, slot) => [node, slot]));
      this.#arrangedSize = 0;
    } else if (ratio(size, this.#arrangedSize) > RESIZE_FACTOR) {
      this.#slots = arrange(vertices);
      this.#arrangedSize = size;
    } else {
      this.#slots = new Map(stayed);
      for (const vertex of joined) this.#insert(vertex);
    }
  }

  /**
   * Gives a newcomer the free slot nearest to its neighbors: a vacated one, or one on the rim.
   * @param {Vertex} vertex
   */
  #insert({ node, neighbors }) {
    const target = centroid(neighbors.flatMap((id) => this.#slots.get(id) ?? []).map(spiralSlot));
    const taken = new Set(this.#slots.values());
    // Eight more slots than members reach around the whole rim.
    const free = Array.from({ length: taken.size + 8 }, (_, slot) => slot).filter(
      (slot) => !taken.has(slot),
    );
    /** @type {(slot: number) => number} */
    const cost = (slot) => squaredDistance(spiralSlot(slot), target);
    this.#slots.set(
      node,
      free.reduce((best, slot) => (cost(slot) < cost(best) ? slot : best)),
    );
  }

  /** @type {(node: string) => boolean} */
  has(node) {
    return this.#slots.has(node);
  }

  /** @returns {[string, Point][]} */
  positions() {
    const { radius } = this;
    const size = this.#slots.size;
    return [...this.#slots].map(([node, slot]) => {
      if (!this.#ring) return [node, spiralSlot(slot)];
      const start = size === 2 ? Math.PI : -Math.PI / 2;
      return [node, polar(radius, start + (2 * Math.PI * slot) / size)];
    });
  }

  /** @returns {number} */
  get radius() {
    if (this.#ring) return 0.6 * SPACING * Math.sqrt(this.#slots.size - 1);
    // Rounded up, so that the view does not zoom for every member that joins or leaves.
    return spiralRadius(Math.ceil(Math.max(...this.#slots.values()) / 8) * 8);
  }
}

/**
 * Assigns spiral slots, swapping pairs of members while that shortens their links.
 * @param {Vertex[]} vertices
 * @returns {Map<string, number>}
 */
function arrange(vertices) {
  const seats = vertices.map((vertex, slot) => ({ ...vertex, slot, at: spiralSlot(slot) }));
  const byNode = new Map(seats.map((seat) => [seat.node, seat]));
  /** @type {(vertex: Vertex) => Point} */
  const pull = ({ neighbors }) => centroid(neighbors.flatMap((id) => byNode.get(id)?.at ?? []));

  for (let pass = 0, swapped = true; swapped && pass < PASSES_MAX; pass++) {
    swapped = false;
    const pulled = seats.map((seat) => ({ seat, to: pull(seat) }));
    for (const a of pulled) {
      for (const b of pulled) {
        const [p, q] = [a.seat, b.seat];
        const now = squaredDistance(p.at, a.to) + squaredDistance(q.at, b.to);
        const then = squaredDistance(q.at, a.to) + squaredDistance(p.at, b.to);
        if (then >= now - 1 || p.neighbors.includes(q.node)) continue;
        [p.slot, q.slot, p.at, q.at] = [q.slot, p.slot, q.at, p.at];
        swapped = true;
      }
    }
  }
  return new Map(seats.map((seat) => [seat.node, seat.slot]));
}

/**
 * Moves boxes into rows that together have about the given aspect ratio.
 * @param {Box[]} boxes
 * @param {number} aspect
 * @returns {Box} Their bounds.
 */
function pack(boxes, aspect) {
  const gap = 0.3 * SPACING;
  const area = boxes.reduce((total, box) => total + (box.width + gap) * (box.height + gap), 0);
  const rowWidth = 1.3 * Math.sqrt(area * aspect);
  const [first = { width: 0, height: 0 }] = boxes;
  // The first box stays centered on the origin, whatever its size.
  const [left, top] = [-first.width / 2, -first.height / 2];
  let [x, y, width, height] = [0, 0, 0, 0];
  for (const box of boxes) {
    if (x > 0 && x + box.width > rowWidth) [x, y] = [0, height + gap];
    box.x = left + x + box.width / 2;
    box.y = top + y + box.height / 2;
    width = Math.max(width, x + box.width);
    height = Math.max(height, y + box.height);
    x += box.width + gap;
  }
  return { x: left + width / 2, y: top + height / 2, width, height };
}

/**
 * The larger divided by the smaller.
 * @type {(a: number, b: number) => number}
 */
const ratio = (a, b) => Math.max(a / b, b / a);

/** @type {(slot: number) => number} */
const spiralRadius = (slot) => SPACING * Math.sqrt((slot + 0.5) / Math.PI);

/**
 * The spiral is widened from a circle to a superellipse, which fills more of a rectangular view.
 * @type {(slot: number) => Point}
 */
function spiralSlot(slot) {
  const angle = slot * GOLDEN_ANGLE;
  const norm = Math.cbrt(Math.abs(Math.cos(angle)) ** 3 + Math.abs(Math.sin(angle)) ** 3);
  return polar(spiralRadius(slot) / norm, angle);
}

/** @type {(radius: number, angle: number) => Point} */
const polar = (radius, angle) => ({ x: radius * Math.cos(angle), y: radius * Math.sin(angle) });

/** @type {(a: Point, b: Point) => number} */
const squaredDistance = (a, b) => (a.x - b.x) ** 2 + (a.y - b.y) ** 2;

/**
 * The origin if there are no points.
 * @type {(points: Point[]) => Point}
 */
function centroid(points) {
  const { length } = points;
  return points.reduce((c, p) => ({ x: c.x + p.x / length, y: c.y + p.y / length }), {
    x: 0,
    y: 0,
  });
}
