// The rows of the log: messages and loss reports.

import { element, icon, printable, setText } from "../dom.js";
import { avatar, hueClass, type Author, type Labeler } from "../names.js";
import type { LossReport, Message } from "../peerchannel.js";
import { preview } from "./preview.js";

/** One author's messages within this time share a heading. */
const GROUP_SPAN_MS = 3 * 60_000;

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const DATE_AND_TIME = new Intl.DateTimeFormat(undefined, {
  dateStyle: "medium",
  timeStyle: "short",
});

/** `author` is missing for the user's own messages. */
const headings = new WeakMap<Element, { author?: Author; time: number }>();

export function messageRow(message: Message, labelOf: Labeler): HTMLElement {
  const { text, note } = preview(message.payload);
  const author = message.own ? undefined : { nodeId: message.sender, name: message.senderName };
  const row = textRow(text, message.published, author);
  if (note) row.querySelector(".bubble")!.append(element("p", "note", note));
  relabel(row, labelOf);
  return row;
}

export function textRow(text: string, published: Date, author?: Author): HTMLElement {
  // The sender's clock may be outside the range of a date.
  const date = Number.isNaN(+published) ? new Date() : published;
  const isToday = date.toDateString() === new Date().toDateString();
  const time = element("time", "", (isToday ? TIME : DATE_AND_TIME).format(date));
  time.dateTime = date.toISOString();
  const heading = element("div", "heading", element("bdi", "author", "You"), " ", time);
  const body = element("p", "text", text);
  body.dir = "auto";
  const row = element("li", `message ${author ? hueClass(author) : "own"}`);
  row.append(...(author ? [avatar(author)] : []), heading, element("div", "bubble", body));
  headings.set(row, { author, time: +date });
  return row;
}

export function lossRow(report: LossReport): HTMLElement {
  const row = element("li", "loss", icon("warning"), element("span", "", ...lossText(report)));
  row.title = report.description;
  return row;
}

export function relabel(row: Element, labelOf: Labeler): void {
  const author = headings.get(row)?.author;
  if (author) setText(row.querySelector(".author")!, labelOf(author));
}

/** Returns whether a row needs no heading of its own. */
export function continues(row: Element, previous: Element | null): boolean {
  const [a, b] = [headings.get(row), previous && headings.get(previous)];
  if (!a || !b || Math.abs(a.time - b.time) > GROUP_SPAN_MS) return false;
  return a.author?.nodeId === b.author?.nodeId && a.author?.name === b.author?.name;
}

function lossText(report: LossReport): (Node | string)[] {
  const messages = (count: number) => (count === 1 ? "1 message" : `${count} messages`);
  switch (report.type) {
    case "gap": {
      const sender = element("bdi", "", printable(report.senderName) || report.sender.slice(0, 10));
      return [`Missing here: ${messages(report.last - report.first + 1)} from `, sender];
    }
    case "lagged":
      return [`Skipped ${messages(report.count)} that arrived too fast`];
    case "incomplete":
      return ["Some messages may be missing here"];
  }
}
