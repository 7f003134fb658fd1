/** @file The publish box. The text stays in it until the server has accepted the message. */

import { byId } from "./dom.js";
import { send } from "./server.js";

export class PublishBox {
  #channel = byId("publish-channel", HTMLInputElement);
  #text = byId("publish-text", HTMLInputElement);
  #button = byId("publish-send");
  #status = byId("publish-status");
  /** The last suggestion, which the next one may replace. */
  #suggested = "";

  constructor() {
    const form = byId("publish");
    form.addEventListener("input", () => this.#report("", ""));
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      if (this.#button.ariaDisabled !== "true") void this.#publish();
    });
  }

  /**
   * Fills in the channel, unless the user has typed another.
   * @param {string} channel
   */
  suggest(channel) {
    if (!channel || channel === this.#suggested) return;
    if (["", this.#suggested].includes(this.#channel.value)) this.#channel.value = channel;
    this.#suggested = channel;
  }

  async #publish() {
    const text = this.#text.value;
    // Unlike `disabled`, this keeps the focus on the button.
    this.#button.ariaDisabled = "true";
    this.#report("note", "Publishing…");
    const { error, confirmed } = await send("publish", { channel: this.#channel.value, text });
    this.#button.ariaDisabled = null;
    if (error !== undefined) {
      this.#report("bad", error);
      return;
    }
    if (this.#text.value === text) this.#text.value = "";
    if (confirmed) this.#report("note", "Published.");
    else this.#report("warn", "No member has confirmed the message yet. It is still being sent.");
  }

  /**
   * @param {string} className
   * @param {string} text
   */
  #report(className, text) {
    this.#status.className = className;
    this.#status.textContent = text;
  }
}
