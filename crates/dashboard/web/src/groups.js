/** @file The consumer groups panel: each group's backlog, workers and dead letters. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { count, memberName, plural, printable } from "./format.js";
import { KeyedList } from "./keyed-list.js";

export class GroupsTable {
  #list;

  /** @param {(channel: string) => void} onBrowse */
  constructor(onBrowse) {
    this.#list = new KeyedList(
      byId("groups-rows"),
      (/** @type {Group} */ { name, channel, pattern }) => JSON.stringify([name, channel, pattern]),
      (group) => createRow(group, onBrowse),
    );
  }

  /** @param {GroupList} groups */
  render({ listed, omitted, error }) {
    byId("groups").hidden = listed.length === 0;
    this.#list.render(listed);

    const text = [
      count(listed.length),
      omitted > 0 && `${count(omitted)} more are not listed`,
      error !== null && `outdated: ${error}`,
    ]
      .filter(Boolean)
      .join(" · ");
    const note = byId("groups-note");
    setText(note, text);
    setAttribute(note, "title", text);
    note.classList.toggle("warn", error !== null);
  }
}

/** @type {(group: Group, onBrowse: (channel: string) => void) => Row<Group>} */
function createRow({ name, channel }, onBrowse) {
  const [backlog, workers] = [create("td", "number backlog"), create("td", "number workers")];
  const deadLetters = create("button", "plain");
  let deadLetterChannel = "";
  deadLetters.addEventListener("click", () => onBrowse(deadLetterChannel));
  const names = [name, channel].map(printable).map((text) => {
    const cell = create("td", "", text);
    cell.title = text;
    return cell;
  });
  return {
    element: create("tr", "", ...names, backlog, workers, create("td", "number", deadLetters)),
    update(group) {
      setText(backlog, `${count(group.backlog)}${group.backlog_exact ? "" : "+"}`);
      setAttribute(backlog, "title", totalsOf(group));
      setText(workers, count(group.workers.length));
      setAttribute(workers, "title", group.workers.map(loadOf).join("\n") || null);
      workers.classList.toggle("bad", group.workers.length === 0 && group.backlog > 0);
      deadLetterChannel = group.dead_letter_channel;
      deadLetters.disabled = group.dead_letters === 0;
      setText(deadLetters, count(group.dead_letters));
      setAttribute(deadLetters, "title", `Browse ${printable(deadLetterChannel)}`);
    },
  };
}

/** @type {(group: Group) => string} */
const totalsOf = ({ acknowledged, retries, lost }) =>
  `Acknowledged: ${count(acknowledged)} · retries: ${count(retries)} · lost: ${count(lost)}`;

/** @type {(worker: GroupWorker) => string} */
const loadOf = ({ name, node, running }) => `${memberName(name, node)}: ${plural(running, "job")}`;
