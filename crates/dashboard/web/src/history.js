/** @file The history dialog: one page of past messages or latest values. */

import { byId, create } from "./dom.js";
import { dateTime, plural, printable } from "./format.js";
import { send } from "./server.js";
import { createMessageRow } from "./tail.js";

/**
 * What a full page leaves out, by view.
 * @type {Record<string, string>}
 */
const TRUNCATED = {
  last: "Older messages are not shown: choose “Messages since” to read them.",
  since: "Later messages are not shown: choose a later time to read them.",
  values:
    "More values are not shown: narrow the pattern, or use “peerchannel store export --latest”.",
};

export class HistoryDialog {
  #dialog = byId("history", HTMLDialogElement);
  #form = byId("history-form", HTMLFormElement);
  #channel = byId("history-channel", HTMLInputElement);
  #view = byId("history-view", HTMLSelectElement);
  #since = byId("history-since", HTMLInputElement);
  #rows = byId("history-rows");
  /** Counts requests, so that a late answer cannot replace a newer one. */
  #requests = 0;

  constructor() {
    byId("history-close").addEventListener("click", () => this.#dialog.close());
    this.#view.addEventListener("change", () => {
      this.#since.disabled = this.#view.value !== "since";
      this.#since.value ||= dateTime(Date.now() - 3_600_000);
      this.#form.requestSubmit();
    });
    this.#form.addEventListener("submit", (event) => {
      event.preventDefault();
      void this.#read();
    });
  }

  /** @param {string} channel A channel or a pattern. */
  open(channel) {
    this.#channel.value = channel;
    this.#dialog.showModal();
    this.#form.requestSubmit();
  }

  async #read() {
    const [request, view] = [++this.#requests, this.#view.value];
    const age_ms =
      view === "since" ? Math.max(0, Date.now() - Date.parse(this.#since.value)) : undefined;
    this.#rows.replaceChildren();
    report("note", "Reading…");
    const page = await send("history", { channel: this.#channel.value, view, age_ms });
    if (request !== this.#requests) return;
    if (page.error !== undefined) {
      report("bad", page.error);
      return;
    }
    const { rows = [], warnings = [] } = page;
    const gaps = rows.filter(({ kind }) => kind === "gap").length;
    const caveats = [
      gaps > 0 && `${plural(gaps, "gap")}.`,
      page.truncated && TRUNCATED[view],
      page.timed_out && "Reading timed out, so this may be only a part.",
      ...warnings,
    ].filter(Boolean);
    const total = `${plural(rows.length - gaps, view === "values" ? "value" : "message")}.`;
    report(caveats.length > 0 ? "warn" : "note", [total, ...caveats].join(" "));
    this.#rows.replaceChildren(...rows.map(createRow));
    this.#rows.scrollTop = view === "last" ? this.#rows.scrollHeight : 0;
  }
}

/** @type {(className: string, text: string) => void} */
function report(className, text) {
  const status = byId("history-status");
  status.className = className;
  status.textContent = text;
}

/** @type {(row: HistoryRow) => HTMLElement} */
function createRow(row) {
  if (row.kind === "message") return createMessageRow(row, dateTime);
  return create(
    "li",
    "gap",
    create("span", "channel text", printable(row.channel)),
    create("span", "body", row.text),
  );
}
