/** @file The list of slow members, each with the reason. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { count } from "./format.js";
import { KeyedList } from "./keyed-list.js";
import { byLabel, isPresent } from "./mesh.js";

export class SlowMembers {
  #list;

  /** @param {(node: string) => void} onSelect */
  constructor(onSelect) {
    this.#list = new KeyedList(
      byId("slow-rows"),
      (/** @type {MemberView} */ member) => member.node,
      ({ node }) => createRow(() => onSelect(node)),
    );
  }

  /** @param {Mesh} mesh */
  render(mesh) {
    const slow = [...mesh.members.values()].filter(
      (member) => member.slow !== null && isPresent(member),
    );
    this.#list.render(slow.sort(byLabel));
    setText(byId("slow-count"), slow.length > 0 ? count(slow.length) : "none");
  }
}

/** @type {(onClick: () => void) => Row<MemberView>} */
function createRow(onClick) {
  const [mark, name, reason] = [
    create("i", "mark"),
    create("button", "plain text"),
    create("span", "note text"),
  ];
  mark.dataset.state = "slow";
  name.addEventListener("click", onClick);
  return {
    element: create("li", "named", mark, name, reason),
    update({ label, slow }) {
      setText(name, label);
      setText(reason, slow ?? "");
      setAttribute(reason, "title", slow);
    },
  };
}
