/** @file A scrolling log that follows its newest entry, and holds still while the user reads. */

import { isSelected } from "./dom.js";
import { KeyedList } from "./keyed-list.js";

/** A log scrolled to within this many pixels of its end is following. */
const END_TOLERANCE = 8;

/** @template {{ id: number }} T */
export class Log {
  #view;
  #newer;
  #list;
  /** @type {T[]} */
  #entries = [];
  /** @type {number | undefined} */
  #newestShown;
  /** Where the log last scrolled itself to. Any position above it is the user's doing. */
  #end = 0;

  /**
   * @param {HTMLElement} view
   * @param {HTMLElement} newer A button, shown while the log holds back entries.
   * @param {(entry: T) => HTMLElement} createRow
   */
  constructor(view, newer, createRow) {
    this.#view = view;
    this.#newer = newer;
    this.#list = new KeyedList(
      view,
      (/** @type {T} */ entry) => entry.id,
      (entry) => ({ element: createRow(entry) }),
    );
    newer.addEventListener("click", () => this.show(this.#entries));
    new ResizeObserver(() => this.#isHeld() || this.#scrollToEnd()).observe(view);
  }

  /**
   * Shows the entries, unless the user has scrolled up or selected text.
   * @param {T[]} entries Oldest first.
   */
  render(entries) {
    this.#entries = entries;
    if (entries.at(-1)?.id === this.#newestShown) return;
    if (this.#isHeld()) this.#newer.hidden = false;
    else this.show(entries);
  }

  /**
   * Shows the entries now, and follows again.
   * @param {T[]} entries Oldest first.
   */
  show(entries) {
    if (isSelected(this.#view)) getSelection()?.collapseToEnd();
    this.#entries = entries;
    this.#newestShown = entries.at(-1)?.id;
    this.#newer.hidden = true;
    this.#list.render(entries);
    this.#scrollToEnd();
  }

  /** @returns {boolean} */
  #isHeld() {
    const { scrollTop, scrollHeight, clientHeight } = this.#view;
    const end = Math.min(this.#end, scrollHeight - clientHeight);
    return scrollTop < end - END_TOLERANCE || isSelected(this.#view);
  }

  #scrollToEnd() {
    this.#view.scrollTop = this.#view.scrollHeight;
    this.#end = this.#view.scrollTop;
  }
}
