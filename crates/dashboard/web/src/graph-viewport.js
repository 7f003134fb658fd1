/** @file Zoom and pan of the graph. The view fits the whole mesh until the user moves it. */

import { byId } from "./dom.js";
import { SPACING } from "./layout.js";

const ZOOM_STEP = 1.5;
const WHEEL_PIXELS_PER_STEP = 250;
/** Room for the labels of the outermost members, in pixels. A large mesh has few labels. */
const MARGIN = { x: 44, y: 46, yLarge: 20 };
const LARGE_FROM_HEIGHT = 3.6 * SPACING;
/** A mesh of one or two members is not magnified beyond this extent. */
const EXTENT_MIN = 1.6 * SPACING;

export class Viewport {
  #cy;
  #following = true;
  /** @type {Box} */
  #bounds = { x: 0, y: 0, width: 0, height: 0 };

  /** @param {cytoscape.Core} cy */
  constructor(cy) {
    this.#cy = cy;
    cy.on("dragpan pinchzoom", () => (this.#following = false));
    // Cytoscape's own handler zooms by only 3% per notch of a mouse wheel.
    byId("stage").addEventListener("wheel", (event) => this.#onWheel(event), {
      capture: true,
      passive: false,
    });
    byId("zoom-in").addEventListener("click", () => this.#zoomBy(ZOOM_STEP));
    byId("zoom-out").addEventListener("click", () => this.#zoomBy(1 / ZOOM_STEP));
    byId("zoom-fit").addEventListener("click", () => {
      this.#following = true;
      this.follow(this.#bounds);
    });
  }

  /** @param {Box} bounds The extent of the mesh. */
  follow(bounds) {
    this.#bounds = bounds;
    if (!this.#following) return;
    const marginY = bounds.height < LARGE_FROM_HEIGHT ? MARGIN.y : MARGIN.yLarge;
    const zoom = Math.min(
      (this.#cy.width() - 2 * MARGIN.x) / Math.max(bounds.width, EXTENT_MIN),
      (this.#cy.height() - 2 * marginY) / Math.max(bounds.height, EXTENT_MIN),
    );
    this.#show(bounds, zoom);
  }

  /**
   * Pans to a point if it is out of view.
   * @param {Point} point
   */
  reveal(point) {
    const { x1, x2, y1, y2 } = this.#cy.extent();
    if (point.x < x1 || point.x > x2 || point.y < y1 || point.y > y2)
      this.#show(point, this.#cy.zoom());
  }

  /** @param {WheelEvent} event */
  #onWheel(event) {
    event.preventDefault();
    event.stopPropagation();
    // A pinch on a touchpad arrives as small steps with ctrlKey, and some wheels count in lines.
    const scale = event.ctrlKey || event.deltaMode !== WheelEvent.DOM_DELTA_PIXEL ? 8 : 1;
    const steps = Math.max(-1, Math.min(1, (-event.deltaY * scale) / WHEEL_PIXELS_PER_STEP));
    const { left, top } = byId("stage").getBoundingClientRect();
    const renderedPosition = { x: event.clientX - left, y: event.clientY - top };
    this.#following = false;
    this.#cy.zoom({ level: this.#cy.zoom() * ZOOM_STEP ** steps, renderedPosition });
  }

  /** @param {number} factor */
  #zoomBy(factor) {
    const { x1, x2, y1, y2 } = this.#cy.extent();
    this.#following = false;
    this.#show({ x: (x1 + x2) / 2, y: (y1 + y2) / 2 }, this.#cy.zoom() * factor);
  }

  /**
   * @param {Point} center
   * @param {number} wanted
   */
  #show(center, wanted) {
    const cy = this.#cy;
    const zoom = Math.min(cy.maxZoom(), Math.max(cy.minZoom(), wanted));
    const pan = { x: cy.width() / 2 - center.x * zoom, y: cy.height() / 2 - center.y * zoom };
    if (zoom !== cy.zoom() || pan.x !== cy.pan().x || pan.y !== cy.pan().y)
      cy.viewport({ zoom, pan });
  }
}
