/** @file Decides when updates are drawn: not in a hidden tab, and not during a click. */

/** A press holds updates back for at most this long, in case its release never arrives. */
const PRESS_MAX_MS = 20_000;

/**
 * Returns a function that asks for `render` to be called soon.
 * Rows that moved between press and release would make a click miss, or hit the wrong member.
 * @param {() => void} render
 * @returns {() => void}
 */
export function scheduler(render) {
  let wanted = false;
  let heldUntil = 0;

  function flush() {
    if (!wanted || document.hidden || performance.now() < heldUntil) return;
    wanted = false;
    render();
  }

  function release() {
    heldUntil = 0;
    // The click event comes after this one.
    setTimeout(flush);
  }

  addEventListener(
    "pointerdown",
    ({ button }) => {
      if (button === 0) heldUntil = performance.now() + PRESS_MAX_MS;
    },
    { capture: true },
  );
  // The popup of a select element swallows the release.
  for (const type of ["pointerup", "pointercancel", "change"])
    addEventListener(type, release, { capture: true });
  addEventListener("pointermove", ({ buttons }) => {
    if (heldUntil > 0 && buttons === 0) release();
  });
  document.addEventListener("visibilitychange", flush);

  return () => {
    wanted = true;
    queueMicrotask(flush);
  };
}
