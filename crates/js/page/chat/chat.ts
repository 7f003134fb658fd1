// The chat. A message is UTF-8 text in the channel that `peerchannel chat` uses.

import { labeler, type Labeler } from "../names.js";
import type { Item, Mesh, Subscription } from "../peerchannel.js";
import { may, missingRights } from "../rights.js";
import { ignore } from "../support.js";
import { restrictComposer, setUpComposer } from "./composer.js";
import { Log } from "./log.js";
import { Outbox } from "./outbox.js";
import { lossRow, messageRow, relabel } from "./rows.js";

export const CHAT_CHANNEL = "chat";

/** The number of past messages that the page starts with: several screens. */
const HISTORY_MAX = 200;

export class Chat {
  #log = new Log();
  #outbox: Outbox;
  #labelOf = labeler([]);
  /** Where the next node continues, after a change of name. */
  #cursor: string | null = null;

  constructor(ticket: string) {
    // The end of a ticket is a checksum, which identifies the link and reveals nothing.
    const scope = ticket.slice(-6);
    this.#outbox = new Outbox(this.#log, scope);
    setUpComposer(scope, (text) => this.#outbox.add(text));
  }

  /** Resolves when the history is shown. */
  attach(mesh: Mesh): Promise<void> {
    const channel = mesh.channel(CHAT_CHANNEL);
    restrictComposer(may(mesh, "publish", CHAT_CHANNEL), missingRights(mesh, CHAT_CHANNEL));
    this.#outbox.attach(channel);
    if (!may(mesh, "read", CHAT_CHANNEL)) return Promise.resolve(this.#log.endHistory());
    const subscription = channel.subscribe({ history: HISTORY_MAX, from: this.#cursor });
    // A read fails only with the Worker, which the session reports.
    this.#read(subscription).catch(ignore);
    return subscription.caughtUp.then(() => this.#log.endHistory());
  }

  relabel(labelOf: Labeler): void {
    this.#labelOf = labelOf;
    for (const row of this.#log.rows) relabel(row, labelOf);
  }

  async #read(subscription: Subscription): Promise<void> {
    for await (const item of subscription) {
      this.#show(item);
      this.#cursor = subscription.cursor ?? this.#cursor;
    }
  }

  #show(item: Item): void {
    if (item.type !== "message") return this.#log.add(lossRow(item));
    if (item.own && this.#outbox.recognize(item)) return;
    this.#log.add(messageRow(item, this.#labelOf));
  }
}
