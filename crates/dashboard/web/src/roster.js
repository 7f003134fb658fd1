/** @file The roster panel: everybody that was enrolled, with its standing and expiry. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { count, printable } from "./format.js";
import { KeyedList } from "./keyed-list.js";

const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium" });

export class RosterTable {
  // A name that was invited several times has a row for each.
  #list = new KeyedList(
    byId("roster-rows"),
    (/** @type {Enrolled & { key: string }} */ { key }) => key,
    createRow,
  );

  /** @param {RosterList} roster */
  render({ listed, omitted }) {
    byId("roster").hidden = listed.length === 0;
    setText(byId("roster-note"), omitted > 0 ? `${count(omitted)} more` : "");
    this.#list.render(listed.map((member, index) => ({ ...member, key: String(index) })));
  }
}

/** @type {() => Row<Enrolled>} */
function createRow() {
  const [name, standing, expires, inviters] = [
    create("td"),
    create("td"),
    create("td"),
    create("td"),
  ];
  return {
    element: create("tr", "", name, standing, expires, inviters),
    update(member) {
      const presence = member.online ? "online" : "offline";
      setText(name, printable(member.name));
      setAttribute(name, "title", `Rights: ${printable(member.rights)}`);
      setText(standing, member.standing === "valid" ? presence : member.standing.replace("_", " "));
      standing.classList.toggle("bad", !["valid", "expelled"].includes(member.standing));
      setText(expires, DATE.format(member.expires));
      setText(
        inviters,
        member.owner ? "" : member.inviters.map(printable).join(", ") || "the owner",
      );
    },
  };
}
