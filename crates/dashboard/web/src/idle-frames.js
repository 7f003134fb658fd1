/** @file Slows Cytoscape's render loop down while the graph does not change. */

/** How long after the last change frames still come at the display's rate. */
const ACTIVE_MS = 200;
/** The time between idle frames, and so the longest that an unannounced change waits. */
const IDLE_FRAME_MS = 500;

/**
 * Cytoscape asks for every animation frame, even with nothing to draw, and has no option to stop.
 * That keeps the browser busy for as long as the page is open, so this wraps
 * `requestAnimationFrame`. The wrapper's frames cannot be cancelled; neither library does that.
 * @param {cytoscape.Core} cy
 */
export function throttleIdleFrames(cy) {
  const requestFrame = window.requestAnimationFrame.bind(window);
  /** @type {FrameRequestCallback[]} */
  const waiting = [];
  let activeUntil = 0;
  let timer = 0;

  function release() {
    clearTimeout(timer);
    for (const callback of waiting.splice(0)) requestFrame(callback);
  }

  window.requestAnimationFrame = (callback) => {
    if (performance.now() < activeUntil) return requestFrame(callback);
    if (waiting.push(callback) === 1) timer = setTimeout(release, IDLE_FRAME_MS);
    return 0;
  };
  cy.on("add remove class style position viewport resize render", () => {
    activeUntil = performance.now() + ACTIVE_MS;
    release();
  });
}
