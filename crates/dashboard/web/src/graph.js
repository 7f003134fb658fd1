/**
 * @file The graph of members and links, drawn by Cytoscape.
 *
 * Cytoscape gets ids, classes and positions, but no text. An update touches only the elements
 * whose look changes, so the canvas of a steady mesh is not redrawn.
 */

import { byId, showTip } from "./dom.js";
import { GraphLabels } from "./graph-labels.js";
import { linkClasses, stylesheet } from "./graph-style.js";
import { tipLines } from "./graph-tip.js";
import { Viewport } from "./graph-viewport.js";
import { throttleIdleFrames } from "./idle-frames.js";
import { Layout } from "./layout.js";
import { byLabel, hasProblem, linkId, otherEnd } from "./mesh.js";

/** How long a new member or link is highlighted. */
const NEW_MS = 4000;
const MOVE_MS = 400;
/** Restyling takes too long for every frame of a zoom, so it waits for a pause. */
const RESTYLE_DELAY_MS = 120;

export class Graph {
  #container = byId("graph");
  #tip = byId("graph-tip");
  #cy = cytoscape({
    container: this.#container,
    layout: { name: "preset" },
    minZoom: 0.05,
    maxZoom: 6,
    autoungrabify: true,
    autounselectify: true,
    boxSelectionEnabled: false,
  });
  #viewport = new Viewport(this.#cy);
  #layout = new Layout();
  #labels = new GraphLabels();
  /** @type {{ mesh: Mesh, focus: Focus } | null} */
  #shown = null;
  /** @type {import("./layout.js").Placement["regions"]} */
  #regions = [];
  /** @type {{ id: string, at: Point } | null} */
  #hovered = null;
  /** The JSON of the current stylesheet. */
  #style = "";

  /** @param {(node: string | null) => void} onSelect */
  constructor(onSelect) {
    const cy = this.#cy;
    let restyleTimer = 0;
    throttleIdleFrames(cy);
    cy.on("tap", ({ target }) => onSelect(target !== cy && target.isNode() ? target.id() : null));
    cy.on("mouseover", "*", ({ target, renderedPosition }) =>
      this.#hover({ id: target.id(), at: renderedPosition }),
    );
    cy.on("mouseout viewport", () => this.#hover(null));
    this.#container.addEventListener("pointerleave", () => this.#hover(null));
    cy.on("render", () => this.#renderLabels());
    cy.on("resize", () => this.#shown && this.render(this.#shown.mesh, this.#shown.focus));
    cy.on("zoom", () => {
      clearTimeout(restyleTimer);
      restyleTimer = setTimeout(() => this.restyle(), RESTYLE_DELAY_MS);
    });
  }

  /**
   * @param {Mesh} mesh
   * @param {Focus} focus
   */
  render(mesh, focus) {
    const cy = this.#cy;
    const vertices = [...mesh.members.values()].sort(byLabel).map(({ node, partition, links }) => ({
      node,
      partition,
      neighbors: links.map((link) => otherEnd(link, node)),
    }));
    const { positions, regions, bounds } = this.#layout.place(
      vertices,
      cy.width() / cy.height() || 1,
    );
    // What exists when the page opens is not new.
    const newUntil = this.#shown ? performance.now() + NEW_MS : 0;
    this.#shown = { mesh, focus };
    this.#regions = regions.length > 1 ? regions : [];
    this.#viewport.follow(bounds);
    this.restyle();

    cy.batch(() => {
      const ids = new Set([
        ...positions.keys(),
        ...mesh.links.map(linkId),
        ...this.#regions.map(regionId),
      ]);
      cy.elements()
        .filter((element) => !ids.has(element.id()))
        .remove();
      cy.add(
        [
          ...[...positions].map(([id, at]) => ({
            data: { id, newUntil },
            position: { ...at },
            pannable: true,
          })),
          ...mesh.links.map((link) => ({
            data: { id: linkId(link), source: link.a, target: link.b, newUntil },
          })),
          ...this.#regions.map((region) => ({
            data: { id: regionId(region), width: 1, height: 1 },
            classes: "region",
          })),
        ].filter(({ data }) => cy.getElementById(data.id).empty()),
      );
      for (const region of this.#regions) {
        const { x, y, width, height } = region;
        const element = cy.getElementById(regionId(region)).position({ x, y });
        if (element.data("width") !== width || element.data("height") !== height)
          element.data({ width, height });
      }
      this.#classify(mesh, focus);
    });
    for (const [id, position] of positions) moveTo(cy.getElementById(id), position);
    this.#renderLabels();
    this.#hover(this.#hovered);
  }

  /** Applies the stylesheet for the current theme, zoom and number of links. */
  restyle() {
    // Cytoscape caches every style value forever, so the zoom is rounded to a few steps.
    const zoom = 1.2 ** Math.round(Math.log(this.#cy.zoom()) / Math.log(1.2));
    const rules = stylesheet(zoom, this.#shown?.mesh.links.length ?? 0);
    const style = JSON.stringify(rules);
    if (style !== this.#style) this.#cy.style(rules);
    this.#style = style;
  }

  /** @param {string} node A member to bring into view. */
  reveal(node) {
    const element = this.#cy.getElementById(node);
    if (element.nonempty()) this.#viewport.reveal(element.position());
  }

  /**
   * @param {Mesh} mesh
   * @param {Focus} focus
   */
  #classify(mesh, { selected, matches }) {
    const center = mesh.members.get(selected ?? "");
    const near = new Set(center?.links.flatMap((link) => [link.a, link.b]));
    const picking = center !== undefined || matches !== null;
    for (const member of mesh.members.values()) {
      const match = matches?.has(member.node) ?? false;
      setClasses(this.#cy.getElementById(member.node), [member.state], {
        observer: member.observer,
        archive: member.archive,
        selected: member === center,
        neighbor: near.has(member.node),
        match,
        dimmed:
          picking && member !== center && !match && !near.has(member.node) && !hasProblem(member),
      });
    }
    for (const link of mesh.links) {
      const edge = this.#cy.getElementById(linkId(link));
      const own = link.a === selected || link.b === selected;
      setClasses(
        edge,
        linkClasses(link, (name) => edge.hasClass(name)),
        { selected: own, dimmed: picking && !own },
      );
    }
  }

  #renderLabels() {
    if (!this.#shown) return;
    const { mesh, focus } = this.#shown;
    const cy = this.#cy;
    const [zoom, pan] = [cy.zoom(), cy.pan()];
    this.#labels.render(mesh, focus, {
      width: cy.width(),
      height: cy.height(),
      zoom,
      positions: new Map(
        [...mesh.members.keys()].map((id) => [id, cy.getElementById(id).renderedPosition()]),
      ),
      regions: this.#regions.map(({ partition, x, y, width, height }) => ({
        partition,
        x: x * zoom + pan.x,
        y: y * zoom + pan.y,
        width: width * zoom,
        height: height * zoom,
      })),
    });
  }

  /** @param {{ id: string, at: Point } | null} hovered */
  #hover(hovered) {
    const mesh = this.#shown?.mesh;
    const lines = hovered && mesh ? tipLines(mesh, hovered.id) : [];
    if (hovered?.id !== this.#hovered?.id) {
      if (this.#hovered) this.#cy.getElementById(this.#hovered.id).removeClass("hovered");
      if (hovered) this.#cy.getElementById(hovered.id).addClass("hovered");
    }
    this.#hovered = hovered;
    this.#container.classList.toggle("pointing", !!hovered && !!mesh?.members.has(hovered.id));
    if (hovered && lines.length > 0) showTip(this.#tip, hovered.at, lines);
    else this.#tip.hidden = true;
  }
}

/** @type {(region: { partition: number }) => string} */
const regionId = ({ partition }) => `partition-${partition}`;

/**
 * @param {cytoscape.CollectionReturnValue} element
 * @param {string[]} always
 * @param {Record<string, boolean>} flags Further classes, and whether each applies.
 */
function setClasses(element, always, flags) {
  const names = [...always, ...Object.keys(flags).filter((name) => flags[name])];
  if (performance.now() < element.data("newUntil")) names.push("new");
  if (element.hasClass("hovered")) names.push("hovered");
  if (names.join() !== element.classes().join()) element.classes(names);
}

/**
 * @param {cytoscape.CollectionReturnValue} node
 * @param {Point} position
 */
function moveTo(node, position) {
  /** @type {Point} */
  const target = node.scratch("_target") ?? node.position();
  if (target.x === position.x && target.y === position.y) return;
  node.scratch("_target", position);
  node.stop(true);
  if (matchMedia("(prefers-reduced-motion)").matches) node.position({ ...position });
  else node.animate({ position: { ...position } }, { duration: MOVE_MS, easing: "ease-in-out" });
}
