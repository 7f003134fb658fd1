/** @file The channels table, with rates and gaps. */

import { lineColor } from "./chart.js";
import { byId, create, setAttribute, setText } from "./dom.js";
import { byteRate, count, plural, printable, rate } from "./format.js";
import { KeyedList } from "./keyed-list.js";

/** @typedef {Channel & { line: number, selected: boolean }} ChannelRow */

export class ChannelsTable {
  #list;

  /** @param {(channel: string) => void} onClick */
  constructor(onClick) {
    this.#list = new KeyedList(
      byId("channels-rows"),
      (/** @type {ChannelRow} */ channel) => channel.name,
      ({ name }) => createRow(name, onClick),
    );
  }

  /**
   * @param {Update} update
   * @param {readonly string[]} charted The channel of each line of the chart.
   * @param {string} selected The channel that the tail shows.
   */
  render({ channels, other_channels_rate, dropped }, charted, selected) {
    const rows = channels.map((channel) => ({
      ...channel,
      line: charted.indexOf(channel.name),
      selected: channel.name === selected,
    }));
    // Channels with gaps come first, then those in the chart; otherwise the order is by name.
    /** @type {(row: ChannelRow) => number} */
    const rank = ({ gaps, line }) => (gaps > 0 ? 0 : line >= 0 ? 1 : 2);
    this.#list.render(rows.sort((a, b) => rank(a) - rank(b)));

    const text = [
      count(channels.length),
      dropped > 0 && `${plural(dropped, "message")} came too fast to count`,
      other_channels_rate > 0 && `${rate(other_channels_rate)} in unlisted channels`,
    ]
      .filter(Boolean)
      .join(" · ");
    const note = byId("channels-note");
    setText(note, text);
    setAttribute(note, "title", text);
    note.classList.toggle("warn", dropped > 0);
  }
}

/** @type {(name: string, onClick: (channel: string) => void) => Row<ChannelRow>} */
function createRow(name, onClick) {
  const [swatch, button] = [create("i", "swatch"), create("button", "plain text", printable(name))];
  const number = () => create("td", "number");
  const [messageRate, payload, publishers, gaps] = [number(), number(), number(), number()];
  const total = create("td", "number total");
  const element = create(
    "tr",
    "",
    create("td", "", create("div", "named", swatch, button)),
    messageRate,
    payload,
    total,
    publishers,
    gaps,
  );
  button.title = `Show only the messages of ${printable(name)}`;
  element.addEventListener("click", () => onClick(name));
  return {
    element,
    update(channel) {
      element.classList.toggle("selected", channel.selected);
      setAttribute(button, "aria-pressed", String(channel.selected));
      swatch.style.background = lineColor(channel.line);
      setText(messageRate, rate(channel.rate));
      setText(payload, byteRate(channel.byte_rate));
      setText(total, count(channel.messages));
      setText(publishers, count(channel.publishers));
      setText(gaps, count(channel.gaps));
      gaps.classList.toggle("bad", channel.gaps > 0);
    },
  };
}
