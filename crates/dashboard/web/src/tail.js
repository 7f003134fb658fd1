/** @file The message tail, with its pause button and channel filter. */

import { byId, create, setText } from "./dom.js";
import { bytes, clock, memberName, printable } from "./format.js";
import { KeyedList } from "./keyed-list.js";
import { Log } from "./log.js";

/** The most that one update carries. */
const SHOWN_MAX = 200;
/** Each channel also keeps its own newest messages, so a busy one cannot push out a quiet one. */
const PER_CHANNEL_MAX = 100;
/** As many as the server reports. */
const CHANNELS_MAX = 256;
/** The server sends at most this many messages of a channel per update. */
const SAMPLE_PER_CHANNEL = 20;

/**
 * Consumer groups and MQTT listeners publish binary records all the time, which would bury other messages.
 * @type {(message: Message) => boolean}
 */
const isShownUnselected = ({ channel }) => !/^\$(groups|mqtt)\//.test(channel);

export class Tail {
  #log = new Log(byId("tail-rows"), byId("tail-newer"), (/** @type {Message} */ message) =>
    createMessageRow(message, clock),
  );
  #select = byId("tail-channel", HTMLSelectElement);
  #options = new KeyedList(this.#select, (name) => name, createOption);
  /** @type {Message[]} */
  #all = [];
  /**
   * The channel that has been quiet for longest comes first.
   * @type {Map<string, Message[]>}
   */
  #byChannel = new Map();
  #paused = false;

  /** @param {() => void} onChange Called when the filter or the pause changes. */
  constructor(onChange) {
    const pause = byId("tail-pause");
    pause.addEventListener("click", () => {
      this.#paused = !this.#paused;
      pause.textContent = this.#paused ? "Resume" : "Pause";
      if (!this.#paused) this.#log.show(this.#messages());
      onChange();
    });
    this.#select.addEventListener("change", () => {
      this.#log.show(this.#messages());
      onChange();
    });
  }

  /** @param {Message[]} messages */
  record(messages) {
    this.#all = [...this.#all, ...messages.filter(isShownUnselected)].slice(-SHOWN_MAX);
    for (const message of messages) {
      const kept = this.#byChannel.get(message.channel) ?? [];
      if (kept.push(message) > PER_CHANNEL_MAX) kept.shift();
      this.#byChannel.delete(message.channel);
      this.#byChannel.set(message.channel, kept);
    }
    for (const name of [...this.#byChannel.keys()].slice(0, -CHANNELS_MAX))
      this.#byChannel.delete(name);
  }

  /** @param {Channel[]} channels */
  render(channels) {
    const { channel } = this;
    this.#options.render([...new Set(["", ...channels.map(({ name }) => name), channel])]);
    this.#select.value = channel;
    const longest = Math.max(0, ...channels.map(({ name }) => name.length));
    byId("tail-rows").style.setProperty("--channel-length", String(longest));
    if (!this.#paused) this.#log.render(this.#messages());
    const rates = channels
      .filter(({ name }) => !channel || name === channel)
      .map(({ rate }) => rate);
    const sampled =
      Math.max(...rates) > SAMPLE_PER_CHANNEL || rates.reduce((a, b) => a + b, 0) > SHOWN_MAX;
    setText(byId("tail-note"), this.#paused ? "paused" : sampled ? "sampled" : "");
  }

  /** The channel that the tail is limited to; empty for all. */
  get channel() {
    return this.#select.value;
  }

  /** @param {string} name */
  set channel(name) {
    this.#select.value = name;
    this.#log.show(this.#messages());
  }

  /** @returns {Message[]} */
  #messages() {
    return this.channel ? [...(this.#byChannel.get(this.channel) ?? [])] : this.#all;
  }
}

/** @type {(name: string) => Row<string>} */
function createOption(name) {
  return { element: new Option(printable(name) || "All channels", name) };
}

/** @type {(message: Message, formatTime: (time: number) => string) => HTMLElement} */
export function createMessageRow(message, formatTime) {
  const channel = create("span", "channel text", printable(message.channel));
  const from = create("span", "from text", memberName(message.name, message.from));
  channel.title = printable(message.channel);
  from.title = `${memberName(message.name, message.from)}\n${message.from}`;
  const tags = [
    message.key && `key ${message.key}`,
    message.binary && "hex",
    (message.truncated || message.size === 0) && bytes(message.size),
  ].flatMap((tag) => (tag ? [create("bdi", "tag", tag)] : []));
  const text = create("bdi", "payload", message.text);
  const body = create("span", "body", ...tags, text, message.truncated ? "…" : "");
  return create("li", "", create("time", "", formatTime(message.time)), channel, from, body);
}
