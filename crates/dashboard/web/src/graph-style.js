/** @file How members and links look on the graph's canvas. */

import { SPACING } from "./layout.js";
import { linkRate } from "./mesh.js";
import { themeColor } from "./theme.js";

/** A link gets wider at each of these rates, in bytes/s. */
const RATE_STEPS = [1e3, 1e4, 1e5, 1e6];
/** The legend in index.html names this threshold. */
const HIGH_RTT_MS = 100;
/** A value must fall this far below a threshold to count as below again, so links do not flicker. */
const HYSTERESIS = 0.7;

// prettier-ignore
const CROSS = [
  -0.6, -1, 0, -0.4, 0.6, -1, 1, -0.6, 0.4, 0, 1, 0.6,
  0.6, 1, 0, 0.4, -0.6, 1, -1, 0.6, -0.4, 0, -1, -0.6,
];

/**
 * The classes that show a link's path, rate and round-trip time.
 * @param {Link} link
 * @param {(name: string) => boolean} had Whether the link has a class now.
 * @returns {string[]}
 */
export function linkClasses(link, had) {
  /** @type {(name: string, value: number, threshold: number) => string[]} */
  const above = (name, value, threshold) =>
    value >= threshold * (had(name) ? HYSTERESIS : 1) ? [name] : [];
  return [
    link.path,
    ...RATE_STEPS.flatMap((step, index) => above(`rate-${index}`, linkRate(link) ?? 0, step)),
    ...above("distant", link.rtt_ms, HIGH_RTT_MS),
    ...(link.congested ? ["congested"] : []),
  ];
}

/**
 * The diameter of a member on screen, in pixels.
 * @param {number} zoom
 * @returns {number}
 */
export function nodeSize(zoom) {
  return Math.min(24, Math.max(6, 0.22 * SPACING * zoom));
}

/**
 * @param {number} zoom Sizes are chosen in screen pixels at this zoom.
 * @param {number} links The more there are, the fainter ordinary links are drawn.
 * @returns {cytoscape.StylesheetJson}
 */
export function stylesheet(zoom, links) {
  const pixel = 1 / zoom;
  const size = nodeSize(zoom) * pixel;
  const medium = Math.max(size, 12 * pixel);
  const large = Math.max(1.3 * size, 15 * pixel);
  const [opacity, weight] = links > 400 ? [0.3, 0.45] : links > 60 ? [0.5, 0.6] : [0.85, 1];
  const alarm = {
    width: large,
    height: large,
    "background-color": themeColor("bad"),
    "border-width": 0,
    "z-index": 5,
  };

  /** @type {(color: string, padding: number) => object} */
  const halo = (color, padding) => ({
    "underlay-color": themeColor(color),
    "underlay-opacity": 0.22,
    "underlay-padding": padding * pixel,
  });

  /** @type {(selector: string, unit: number) => [string, object][]} */
  const widths = (selector, unit) => [
    [selector, { width: 1.2 * unit }],
    ...RATE_STEPS.map(
      (_, step) =>
        /** @type {[string, object]} */ ([
          `${selector}.rate-${step}`,
          { width: (1.9 + 0.9 * step) * unit },
        ]),
    ),
  ];

  /** @type {Record<string, object>} */ const rules = {
    core: { "active-bg-opacity": 0 },
    node: {
      width: size,
      height: size,
      "background-color": themeColor("node"),
      "border-color": themeColor("panel"),
      "border-width": 1.5 * pixel,
      "underlay-shape": "ellipse",
      "overlay-opacity": 0,
    },
    "node.observer": {
      "outline-color": themeColor("node"),
      "outline-width": 1.5 * pixel,
      "outline-offset": pixel,
    },
    "node.archive": { shape: "hexagon", width: 1.15 * large, height: large },
    "node.no-data, node.pending": {
      "background-color": themeColor("panel"),
      "border-color": themeColor("muted"),
    },
    "node.suspended": { shape: "round-rectangle", "background-color": themeColor("muted") },
    "node.left": { "background-color": themeColor("border") },
    "node.slow": { ...alarm, shape: "triangle", "background-color": themeColor("slow") },
    "node.unreachable": { ...alarm, shape: "diamond" },
    "node.failed": { ...alarm, shape: "polygon", "shape-polygon-points": CROSS },
    "node.new": halo("good", 6),
    "node.match": halo("accent", 5),
    "node.ok.match, node.ok.neighbor, node.ok.selected": { width: medium, height: medium },
    "node.selected": { ...halo("accent", 8), "underlay-opacity": 0.35 },
    "node.dimmed": { opacity: 0.3 },
    "node.region": {
      shape: "round-rectangle",
      width: "data(width)",
      height: "data(height)",
      "background-opacity": 0,
      "border-color": themeColor("direct"),
      "border-width": pixel,
      "z-compound-depth": "bottom",
      events: "no",
    },
    edge: {
      "curve-style": "haystack",
      "haystack-radius": 0,
      "line-color": themeColor("direct"),
      "line-opacity": opacity,
      "overlay-opacity": 0,
    },

    "edge.punched": {
      "line-color": themeColor("punched"),
      "line-style": "dashed",
      "line-dash-pattern": [7 * pixel, 4 * pixel],
    },
    "edge.relayed": {
      "line-color": themeColor("relayed"),
      "line-style": "dashed",
      "line-dash-pattern": [2 * pixel, 3 * pixel],
    },
    "edge.distant": { "line-color": themeColor("slow") },
    "edge.relayed, edge.distant": { "line-opacity": Math.max(opacity, 0.7), "z-index": 1 },

    "edge.new": { ...halo("good", 2.5), "line-opacity": 1 },
    "edge.selected": { "line-opacity": 1, "z-index": 3 },
    "edge.selected.direct": { "line-color": themeColor("accent") },
    "edge.selected.distant": { "line-color": themeColor("slow") },
    "edge.congested, edge.congested.selected": {
      ...halo("bad", 3.5),
      "line-color": themeColor("bad"),
      "line-opacity": 1,
      "z-index": 2,
    },
    "edge.hovered": { ...halo("accent", 3), "line-opacity": 1 },
    "edge.dimmed": { "line-opacity": 0.3 * opacity, "underlay-opacity": 0, events: "no" },
  };
  // The links of the selected member have their full width in a mesh of any size.
  return [
    ...Object.entries(rules),
    ...widths("edge", weight * pixel),
    ...widths("edge.selected", pixel),
  ].map(([selector, style]) => ({ selector, style }));
}
