// The user's messages, from the composer until another member has them.
//
//   waiting ──attach──> sending ──> delivered
//                        │   ^
//                        v   │ retry
//                        failed <── restored after a reload
//
// Every attempt carries the same message id, so subscribers see a retried message once.

import { element, icon } from "../dom.js";
import type { Channel, Message, Published } from "../peerchannel.js";
import { delay, load, randomId, save } from "../support.js";
import type { Log } from "./log.js";
import { textRow } from "./rows.js";

/** Maximum number of unconfirmed messages. They stay in the log, and must leave room in it. */
const UNCONFIRMED_MAX = 100;

/** How often a message that is not committed is looked for at other pages. */
const RECEIPT_INTERVAL_MS = 3_000;

type State = "waiting" | "sending" | "delivered" | "failed";

interface Entry {
  id: string;
  text: string;
  time: number;
  state: State;
  row: HTMLElement;
}

export class Outbox {
  #log: Log;
  #storageName: string;
  #channel: Channel | undefined;
  #unconfirmed = new Map<string, Entry>();
  /** The ids of the messages that got their row from here. */
  #shown = new Set<string>();

  constructor(log: Log, scope: string) {
    this.#log = log;
    this.#storageName = `outbox ${scope}`;
    for (const [id, text, time] of parseSaved(load("sessionStorage", this.#storageName))) {
      this.#setState(this.#create(id, text, time), "failed");
    }
  }

  /** Returns `false` if too many messages are unconfirmed. */
  add(text: string): boolean {
    if (this.#unconfirmed.size >= UNCONFIRMED_MAX) return false;
    void this.#send(this.#create(randomId(), text, Date.now()));
    return true;
  }

  attach(channel: Channel): void {
    this.#channel = channel;
    for (const entry of this.#unconfirmed.values()) {
      if (entry.state === "waiting") void this.#send(entry);
    }
  }

  /** Returns whether one of this node's messages has a row already. */
  recognize({ id, history }: Message): boolean {
    if (id === null) return false;
    const entry = this.#unconfirmed.get(id);
    // It arrived after all, but the node that sent it ended before it learned that.
    if (history && entry?.state === "failed") this.#setState(entry, "delivered");
    return this.#shown.has(id);
  }

  #create(id: string, text: string, time: number): Entry {
    const entry: Entry = { id, text, time, state: "waiting", row: textRow(text, new Date(time)) };
    entry.row.append(element("div", "receipt"));
    this.#shown.add(id);
    this.#unconfirmed.set(id, entry);
    this.#log.addWritten(entry.row);
    return entry;
  }

  async #send(entry: Entry): Promise<void> {
    if (!this.#channel) return this.#setState(entry, "waiting");
    this.#setState(entry, "sending");
    try {
      await received(await this.#channel.publish(entry.text, { id: entry.id }));
      this.#setState(entry, "delivered");
    } catch {
      this.#setState(entry, "failed");
    }
  }

  #setState(entry: Entry, state: State): void {
    entry.state = entry.row.dataset.state = state;
    entry.row.classList.toggle("unconfirmed", state !== "delivered");
    entry.row.querySelector(".receipt")!.replaceChildren(...this.#receipt(entry));
    if (state === "delivered") this.#unconfirmed.delete(entry.id);
    this.#save();
  }

  #receipt(entry: Entry): (Node | string)[] {
    if (entry.state === "delivered") return [icon("check"), "Delivered"];
    if (entry.state !== "failed") return [icon("clock"), "Sending…"];
    const [retry, discard] = [
      element("button", "link", "Retry"),
      element("button", "link", "Discard"),
    ];
    retry.onclick = () => this.#send(entry);
    discard.onclick = () => {
      entry.row.nextElementSibling?.classList.remove("continued");
      entry.row.remove();
      this.#unconfirmed.delete(entry.id);
      this.#shown.delete(entry.id);
      this.#save();
    };
    return [icon("warning"), "Not delivered", retry, discard];
  }

  #save(): void {
    const saved = Array.from(this.#unconfirmed.values(), ({ id, text, time }) => [id, text, time]);
    save("sessionStorage", this.#storageName, JSON.stringify(saved));
  }
}

/** Waits until another member has a message. Only a native member commits it, and there may be none. */
async function received(published: Published): Promise<void> {
  const committed = published.committed().then(() => true);
  while (!(await Promise.race([committed, delay(RECEIPT_INTERVAL_MS)]))) {
    const counted = published.delivered({ timeout: RECEIPT_INTERVAL_MS }).then(
      ({ members }) => members > 0,
      () => false,
    );
    if (await Promise.race([committed, counted])) return;
  }
}

function parseSaved(json: string): [id: string, text: string, time: number][] {
  try {
    const saved = JSON.parse(json) as unknown[][];
    return saved.map(([id, text, time]) => [String(id), String(text), Number(time)]);
  } catch {
    return [];
  }
}
