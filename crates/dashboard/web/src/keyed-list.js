/** @file Keeps an element's children in step with a list, without disturbing the user. */

import { isSelected } from "./dom.js";

/**
 * One element per key, reused across renders.
 *
 * Moving an element drops its focus and selection. So the focused row stays in place while the
 * others move around it, and while text is selected no row moves and selected rows stay.
 * @template T
 */
export class KeyedList {
  #parent;
  #keyOf;
  #createRow;
  /** @type {Map<string | number, Row<T>>} */
  #rows = new Map();

  /**
   * @param {HTMLElement} parent
   * @param {(item: T) => string | number} keyOf
   * @param {(item: T) => Row<T>} createRow
   */
  constructor(parent, keyOf, createRow) {
    this.#parent = parent;
    this.#keyOf = keyOf;
    this.#createRow = createRow;
  }

  /** @param {T[]} items */
  render(items) {
    const keys = new Set(items.map(this.#keyOf));
    for (const [key, { element }] of this.#rows) {
      if (keys.has(key) || isSelected(element)) continue;
      element.remove();
      this.#rows.delete(key);
    }

    const keepOrder = isSelected(this.#parent);
    let next = this.#parent.firstElementChild;
    for (const item of items) {
      const key = this.#keyOf(item);
      const row = this.#rows.get(key) ?? this.#createRow(item);
      const { element } = row;
      this.#rows.set(key, row);
      row.update?.(item);
      if (keepOrder) {
        if (!element.isConnected) this.#parent.append(element);
      } else if (element === next || element.contains(document.activeElement)) {
        next = element.nextElementSibling;
      } else {
        this.#parent.insertBefore(element, next);
      }
    }
  }

  /**
   * @param {string | number} key
   * @returns {HTMLElement | undefined}
   */
  element(key) {
    return this.#rows.get(key)?.element;
  }
}
