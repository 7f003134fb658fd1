// Presence: the list of the members that are here.

import { byId, element, icon, printable } from "./dom.js";
import { avatar, labeler, type Labeler } from "./names.js";
import type { Member, Mesh } from "./peerchannel.js";
import { delay, ignore } from "./support.js";

/** More members than anybody scrolls through are only counted. */
const LISTED_MAX = 200;

/** Minimum time between two updates, however fast members come and go. */
const UPDATE_INTERVAL_MS = 200;

export class People {
  #onChanged: (labelOf: Labeler) => void;
  #isStale = false;
  #isUpdating = false;
  #mesh: Mesh | undefined;

  constructor(onChanged: (labelOf: Labeler) => void) {
    this.#onChanged = onChanged;
  }

  attach(mesh: Mesh): void {
    this.#mesh = mesh;
    this.#follow(mesh).catch(ignore);
  }

  async #follow(mesh: Mesh): Promise<void> {
    const events = mesh.events();
    do void this.#update();
    while (!(await events.next()).done);
  }

  async #update(): Promise<void> {
    this.#isStale = true;
    if (this.#isUpdating) return;
    this.#isUpdating = true;
    while (this.#isStale) {
      this.#isStale = false;
      const members = await this.#mesh?.members().catch(ignore);
      if (members) this.#show(members.filter(({ status }) => status === "alive"));
      await delay(UPDATE_INTERVAL_MS);
    }
    this.#isUpdating = false;
  }

  #show(present: Member[]): void {
    present.sort(
      (a, b) =>
        +b.own - +a.own || +b.intermittent - +a.intermittent || a.name.localeCompare(b.name),
    );
    const labelOf = labeler(present);
    const rows = present.slice(0, LISTED_MAX).map((member) => row(member, labelOf(member)));
    const unlisted = present.length - rows.length;
    if (unlisted > 0) rows.push(element("li", "person-details", `and ${unlisted} more`));
    byId("people-list").replaceChildren(...rows);
    for (const count of document.querySelectorAll(".people-count")) {
      count.textContent = String(present.length);
    }
    this.#onChanged(labelOf);
  }
}

function row(member: Member, label: string): HTMLLIElement {
  // Every page is an intermittent member, and other members rarely are.
  const [symbol, kind] = member.intermittent
    ? ["browser", member.own ? "You" : "Browser"]
    : ["terminal", member.archive ? "Archive" : "Native"];
  const details = element("span", "person-details", icon(symbol), kind);
  // `/away` of `peerchannel chat` sets this. Other programs' metadata is not meant for people.
  const metadata = printable(new TextDecoder().decode(member.metadata));
  if (/^away($|: )/.test(metadata)) details.append(" · ", element("bdi", "", metadata));
  const name = element("bdi", "person-name", label);
  const created = element("li", "person", avatar(member), element("div", "", name, details));
  created.title = `Node ${member.nodeId.slice(0, 10)}`;
  return created;
}
