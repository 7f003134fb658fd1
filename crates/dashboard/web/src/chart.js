/** @file The chart of message rates, drawn by uPlot. The channels table is its legend. */

import { byId, create, showTip } from "./dom.js";
import { clock, printable, rate } from "./format.js";
import { AVERAGE_SECONDS, LINES } from "./rate-history.js";
import { themeColor } from "./theme.js";

/** The time axis spans at least this, so that the first samples are not stretched. */
const SPAN_MIN_MS = 60_000;

export class RateChart {
  #container = byId("chart");
  #tip = byId("chart-tip");
  #history;
  #plot;

  /** @param {import("./rate-history.js").RateHistory} history */
  constructor(history) {
    this.#history = history;
    /** @type {uPlot.Axis} */
    const axis = {
      font: `10px ${getComputedStyle(document.body).fontFamily}`,
      stroke: () => themeColor("muted"),
      grid: { stroke: () => themeColor("grid"), width: 1 },
      ticks: { show: false },
      gap: 4,
    };
    /** @type {uPlot.Options} */
    const options = {
      ...this.#size(),
      ms: 1,
      padding: [10, 12, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
      scales: {
        x: { range: (_, min, max) => [Math.min(min, max - SPAN_MIN_MS), max] },
        y: { range: (_, __, max) => [0, Math.max(1, max * 1.1)] },
      },
      axes: [
        { ...axis, size: 20, space: 80, values: (_, times) => times.map(clock) },
        { ...axis, size: 54, space: 20, values: (_, rates) => rates.map(rate) },
      ],
      series: [
        {},
        ...Array.from({ length: LINES + 1 }, (_, line) => ({
          stroke: () => themeColor(`series-${line}`),
          width: 1.5,
          points: { show: false },
        })),
      ],
      hooks: { setCursor: [(plot) => this.#renderTip(plot)] },
    };
    this.#plot = new uPlot(options, history.columns(), this.#container);
    new ResizeObserver(() => this.#plot.setSize(this.#size())).observe(this.#container);
  }

  render() {
    this.#plot.setData(this.#history.columns());
  }

  /** @returns {{ width: number, height: number }} */
  #size() {
    return { width: this.#container.clientWidth, height: this.#container.clientHeight };
  }

  /** @param {uPlot} plot */
  #renderTip({ cursor, data, over }) {
    const index = cursor.idx ?? -1;
    const [times, ...lines] = data;
    const time = times[index];
    this.#tip.hidden = true;
    if (time === undefined) return;
    const rows = lines.flatMap((rates, line) => {
      if (typeof rates[index] !== "number") return [];
      const name = create(
        "span",
        "text",
        printable(this.#history.charted[line] ?? "other channels"),
      );
      const swatch = create("i", "swatch");
      swatch.style.background = lineColor(line);
      return [create("div", "named", swatch, name, create("span", "number", rate(rates[index])))];
    });
    showTip(this.#tip, { x: over.offsetLeft + (cursor.left ?? 0), y: 0 }, [
      create("div", "", `${clock(time)} · ${AVERAGE_SECONDS} s average`),
      ...rows,
    ]);
  }
}

/**
 * The CSS color of a line; -1 stands for the line of all other channels.
 * @type {(line: number) => string}
 */
export const lineColor = (line) => `var(--series-${line < 0 ? LINES : line})`;
