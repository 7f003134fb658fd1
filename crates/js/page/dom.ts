// Finding and creating elements. Strings only ever become text nodes.

export function byId<T extends Element = HTMLElement>(id: string): T {
  const found = document.querySelector<T>(`#${id}`);
  if (!found) throw new Error(`index.html has no #${id}`);
  return found;
}

export function element<Tag extends keyof HTMLElementTagNameMap>(
  tag: Tag,
  className: string,
  ...children: (Node | string)[]
): HTMLElementTagNameMap[Tag] {
  const created = document.createElement(tag);
  created.className = className;
  created.append(...children);
  return created;
}

export function svgElement<Tag extends keyof SVGElementTagNameMap>(tag: Tag) {
  return document.createElementNS("http://www.w3.org/2000/svg", tag);
}

/** Returns a decorative icon of the sprite in `index.html`. */
export function icon(name: string): SVGSVGElement {
  const [svg, use] = [svgElement("svg"), svgElement("use")];
  use.setAttribute("href", `#icon-${name}`);
  svg.setAttribute("class", "icon");
  svg.setAttribute("aria-hidden", "true");
  svg.append(use);
  return svg;
}

/** Leaves an unchanged text alone, so that a screen reader does not repeat it. */
export function setText(target: Element, text: string): void {
  if (target.textContent !== text) target.textContent = text;
}

/** Control characters other than tabs and line ends, and those that reorder the text around them. */
const CONTROLS = /(?![\t\n\r])\p{Cc}|[\u202a-\u202e\u2066-\u2069]/gu;

/** Replaces the characters with which another member could make its text look like something else. */
export function printable(text: string): string {
  return text.replace(CONTROLS, "\ufffd");
}
