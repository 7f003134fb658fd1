// Keeps the picture equal to the latest values of the whiteboard's channel. The user's own changes are
// shown at once, and taken back if they cannot be published.

import type { Channel, Mesh, Message } from "../peerchannel.js";
import { may } from "../rights.js";
import { delay, ignore } from "../support.js";
import type { Picture } from "./picture.js";
import { decodeStroke, encodeStroke, type Stroke } from "./stroke.js";

export const BOARD_CHANNEL = "whiteboard";

/** The pause before the values are read again after a loss, which bounds the cost of repeated losses. */
const REREAD_DELAY_MS = 2_000;

export class Replica {
  #picture: Picture;
  #warn: (text: string) => void;
  #mesh: Mesh | undefined;
  /** The last value written here for each key, until the subscription yields it or a later one. */
  #unechoed = new Map<string, string>();

  constructor(picture: Picture, warn: (text: string) => void) {
    this.#picture = picture;
    this.#warn = warn;
  }

  /** Resolves when the current values are shown. */
  attach(mesh: Mesh): Promise<void> {
    this.#mesh = mesh;
    this.#unechoed.clear();
    if (!may(mesh, "read", BOARD_CHANNEL)) return Promise.resolve();
    // A read fails only with the Worker, which the session reports.
    return new Promise((resolve) =>
      this.#follow(mesh.channel(BOARD_CHANNEL), resolve).catch(ignore),
    );
  }

  /** Publishes the stroke of a key, or deletes it. */
  write(key: string, stroke: Stroke | undefined): void {
    const previous = this.#picture.get(key);
    const value = stroke ? encodeStroke(stroke) : "";
    this.#picture.set(key, stroke);
    this.#unechoed.set(key, value);
    const published =
      this.#mesh?.channel(BOARD_CHANNEL).publish(value, { key }) ?? Promise.reject();
    published.catch(() => {
      if (this.#unechoed.get(key) !== value) return;
      this.#unechoed.delete(key);
      this.#picture.set(key, previous);
      this.#warn("That change could not be sent. Try again when you are online.");
    });
  }

  get isOnline(): boolean {
    return this.#mesh?.isOnline ?? false;
  }

  async #follow(channel: Channel, onCaughtUp: () => void): Promise<void> {
    while ((await this.#read(channel, onCaughtUp)) === "lost") await delay(REREAD_DELAY_MS);
  }

  /** Reads the current values and then the changes, until the node leaves or a change is lost. */
  async #read(channel: Channel, onCaughtUp: () => void): Promise<"left" | "lost"> {
    const subscription = channel.subscribe({ latest: true });
    // Deleted keys are not among the current values.
    const unlisted = new Set(this.#picture.keys());
    let isCaughtUp = false;
    void subscription.caughtUp.then(() => {
      isCaughtUp = true;
      for (const key of unlisted) if (!this.#unechoed.has(key)) this.#picture.set(key, undefined);
      onCaughtUp();
    });
    for await (const item of subscription) {
      if (item.type === "message") {
        unlisted.delete(item.key);
        this.#apply(item);
      } else if (isCaughtUp) {
        return "lost";
      } else {
        unlisted.clear();
        this.#warn("Some strokes may be missing. Reload the page to ask for them again.");
      }
    }
    return "left";
  }

  #apply(message: Message): void {
    // A volatile message is not a latest value, so a late page would never see it.
    if (!message.reliable) return;
    const { key } = message;
    const written = this.#unechoed.get(key);
    if (message.own && written !== undefined && written !== message.text) return;
    this.#unechoed.delete(key);
    this.#picture.set(key, decodeStroke(key, message.payload));
  }
}
