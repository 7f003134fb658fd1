/** @file The members table, which is also the keyboard and screen reader path to the graph. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { byteRate, count, milliseconds } from "./format.js";
import { KeyedList } from "./keyed-list.js";
import { byLabel, isCutOff, stateText, urgency } from "./mesh.js";

/**
 * @typedef {object} Column
 * @property {string} title
 * @property {string} className
 * @property {(member: MemberView) => string} text
 * @property {(a: MemberView, b: MemberView) => number} compare Ascending.
 * @property {boolean} descending The direction of the first click.
 */

/**
 * @param {string} title
 * @param {string} className
 * @param {(member: MemberView) => number | null | undefined} valueOf
 * @param {(value: number | null | undefined) => string} format
 * @returns {Column}
 */
function numeric(title, className, valueOf, format) {
  return {
    title,
    className: `number ${className}`,
    text: (member) => format(valueOf(member)),
    compare: (a, b) => (valueOf(a) ?? -1) - (valueOf(b) ?? -1),
    descending: true,
  };
}

/** @type {Column} */
const NAME = {
  title: "Member",
  className: "",
  text: (member) => member.label,
  compare: byLabel,
  descending: false,
};
/** @type {Column} */
const STATE = {
  title: "State",
  className: "state",
  text: stateText,
  compare: (a, b) => urgency(a) - urgency(b),
  descending: false,
};
const NUMBERS = [
  numeric("Links", "links", (member) => member.links.length, count),
  numeric("RTT", "rtt", (member) => member.rtt_ms, milliseconds),
  numeric("In", "", (member) => member.diagnostics?.rates?.bytes_in, byteRate),
  numeric("Out", "", (member) => member.diagnostics?.rates?.bytes_out, byteRate),
];

export class MembersTable {
  #body = byId("members-rows");
  #list = new KeyedList(
    this.#body,
    (/** @type {MemberView} */ member) => member.node,
    (member) => this.#createRow(member),
  );
  #onSelect;
  /** @type {Map<Column, HTMLElement>} */
  #headers = new Map();
  #sort = { column: STATE, descending: false };
  /** @type {string | null} */
  #selected = null;
  /** The table is one tab stop, and arrow keys move within it. */
  #tabStop = "";
  #lastFocused = "";

  /**
   * @param {(node: string) => void} onSelect
   * @param {() => void} onSort
   */
  constructor(onSelect, onSort) {
    this.#onSelect = onSelect;
    for (const column of [NAME, STATE, ...NUMBERS]) {
      const header = create("th", column.className, create("button", "plain", column.title));
      header.addEventListener("click", () => {
        const again = this.#sort.column === column;
        this.#sort = { column, descending: again ? !this.#sort.descending : column.descending };
        onSort();
      });
      this.#headers.set(column, byId("members-head").appendChild(header));
    }
    this.#body.addEventListener("keydown", (event) => this.#moveFocus(event));
  }

  /**
   * @param {Mesh} mesh
   * @param {Focus} focus
   */
  render(mesh, { selected, matches }) {
    const { column, descending } = this.#sort;
    const members = [...mesh.members.values()]
      .filter((member) => matches?.has(member.node) ?? true)
      .sort((a, b) => column.compare(a, b) * (descending ? -1 : 1) || byLabel(a, b));
    this.#selected = selected;
    const stop = selected ?? this.#lastFocused;
    this.#tabStop = (members.find((member) => member.node === stop) ?? members[0])?.node ?? "";
    this.#list.render(members);

    const direction = descending ? "descending" : "ascending";
    for (const [other, header] of this.#headers)
      setAttribute(header, "aria-sort", other === column ? direction : null);
    const total = count(mesh.members.size);
    const all = mesh.complete ? total : `a sample of ${total}`;
    setText(byId("members-count"), matches ? `${count(members.length)} of ${all}` : all);
  }

  /**
   * Scrolls the table, but not the page, to a member's row.
   * @param {string} node
   */
  reveal(node) {
    const row = this.#list.element(node);
    const view = this.#body.closest(".scroll");
    if (!row || !view) return;
    // The header covers one row's height.
    const [lowest, highest] = [
      row.offsetTop + row.offsetHeight - view.clientHeight,
      row.offsetTop - row.offsetHeight,
    ];
    view.scrollTop = Math.min(highest, Math.max(lowest, view.scrollTop));
  }

  focus() {
    this.#list.element(this.#tabStop)?.querySelector("button")?.focus({ preventScroll: true });
  }

  /** @type {(member: MemberView) => Row<MemberView>} */
  #createRow({ node }) {
    const mark = create("i", "mark");
    const name = create("button", "plain text");
    const state = create("td", "state");
    const numbers = NUMBERS.map((column) => ({ column, cell: create("td", "number") }));
    const element = create(
      "tr",
      "",
      create("td", "", create("div", "named", mark, name)),
      state,
      ...numbers.map(({ cell }) => cell),
    );
    element.dataset.node = node;
    element.addEventListener("click", () => this.#onSelect(node));
    name.addEventListener("focus", () => (this.#lastFocused = node));
    return {
      element,
      update: (member) => {
        element.classList.toggle("selected", node === this.#selected);
        setAttribute(name, "aria-current", node === this.#selected ? "true" : null);
        setAttribute(name, "tabindex", node === this.#tabStop ? "0" : "-1");
        setAttribute(name, "title", member.label);
        setAttribute(mark, "data-state", member.state);
        setAttribute(state, "data-state", member.state);
        mark.classList.toggle("archive", member.archive && member.state === "ok");
        state.classList.toggle("warn", isCutOff(member));
        setText(name, NAME.text(member));
        setText(state, STATE.text(member));
        for (const { column, cell } of numbers) setText(cell, column.text(member));
      },
    };
  }

  /** @param {KeyboardEvent} event */
  #moveFocus(event) {
    const row = document.activeElement?.closest("tr");
    const target = new Map([
      ["ArrowUp", row?.previousElementSibling],
      ["ArrowDown", row?.nextElementSibling],
      ["Home", this.#body.firstElementChild],
      ["End", this.#body.lastElementChild],
    ]).get(event.key);
    if (!target) return;
    event.preventDefault();
    target.querySelector("button")?.focus();
  }
}
