/** @file Creates and updates elements. Strings only ever become text nodes. */

/**
 * @template {HTMLElement} [T=HTMLElement]
 * @param {string} id
 * @param {new () => T} [type]
 * @returns {T}
 */
export function byId(id, type) {
  const found = document.getElementById(id);
  if (!(found instanceof (type ?? HTMLElement))) throw new Error(`the page has no #${id}`);
  return /** @type {T} */ (found);
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {string} [className]
 * @param {(Node | string)[]} children
 * @returns {HTMLElementTagNameMap[K]}
 */
export function create(tag, className = "", ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children);
  return element;
}

/**
 * Changes an element's text, unless the user has selected it.
 * @param {Element} element
 * @param {string} text
 */
export function setText(element, text) {
  if (element.textContent !== text && !isSelected(element)) element.textContent = text;
}

/**
 * Sets or, for null, removes an attribute. An unchanged value causes no style recalculation.
 * @param {Element} element
 * @param {string} name
 * @param {string | null} value
 */
export function setAttribute(element, name, value) {
  if (value === null) element.removeAttribute(name);
  else if (element.getAttribute(name) !== value) element.setAttribute(name, value);
}

/**
 * The user's text selection. It is cached because reading it forces a layout.
 * @type {Range | null}
 */
let selection = null;

document.addEventListener("selectionchange", readSelection);

/** Call this before rendering, since `selectionchange` may still be queued behind the update. */
export function readSelection() {
  const current = getSelection();
  const range = current && !current.isCollapsed ? current.getRangeAt(0) : null;
  const ancestor = range?.commonAncestorContainer;
  const element = ancestor instanceof Element ? ancestor : ancestor?.parentElement;
  // A selection across panels does not count, or Ctrl-A would freeze the whole page.
  selection = element?.closest(".panel, header") ? range : null;
}

/**
 * Whether the user has selected text in `node`.
 * @param {Node} node
 * @returns {boolean}
 */
export function isSelected(node) {
  return selection !== null && !selection.collapsed && selection.intersectsNode(node);
}

/**
 * Shows a tooltip beside a point of its parent, on the side that has more room.
 * @param {HTMLElement} tip
 * @param {Point} point
 * @param {HTMLElement[]} lines
 */
export function showTip(tip, point, lines) {
  const gap = 14;
  tip.replaceChildren(...lines);
  tip.hidden = false;
  const { clientWidth = 0, clientHeight = 0 } = tip.parentElement ?? {};
  const left = point.x < clientWidth / 2 ? point.x + gap : point.x - gap - tip.offsetWidth;
  tip.style.left = `${Math.max(0, left)}px`;
  tip.style.top = `${Math.max(0, Math.min(point.y + gap, clientHeight - tip.offsetHeight))}px`;
}
