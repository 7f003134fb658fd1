/** @file The message rates of the last minutes, and which channels the chart draws. */

const HISTORY_MS = 5 * 60 * 1000;
/** A longer time between two updates is drawn as a break in the lines. */
const BREAK_MS = 5000;
/** Counts per second are too noisy to compare at low rates, so lines show an average. */
export const AVERAGE_SECONDS = 5;
/** The number of channels with a line of their own; one more line sums the rest. */
export const LINES = 5;
/** A channel takes another's line when it is this much busier, so that colors seldom change. */
const TAKEOVER_FACTOR = 2;

export class RateHistory {
  /** @type {{ time: number, total: number, rates: Map<string, number> | null }[]} */
  #samples = [];
  /** @type {string[]} */
  #charted = [];

  /** @param {Update} update */
  record({ time, channels, other_channels_rate }) {
    // Samples from the future, after the clock was set back, would break the order.
    this.#samples = this.#samples.filter((s) => s.time > time - HISTORY_MS && s.time < time);
    const last = this.#samples.at(-1);
    if (last && time - last.time > BREAK_MS)
      this.#samples.push({ time: last.time + 1, total: 0, rates: null });
    const rates = new Map(channels.map(({ name, rate }) => [name, rate]));
    const total = channels.reduce((sum, { rate }) => sum + rate, other_channels_rate);
    this.#samples.push({ time, total, rates });
    this.#chooseLines([...rates.keys()]);
  }

  /** @param {string[]} names */
  #chooseLines(names) {
    const volumes = new Map(
      [...names, ...this.#charted].map((name) => [
        name,
        this.#samples.reduce((sum, { rates }) => sum + (rates?.get(name) ?? 0), 0),
      ]),
    );
    /** @type {(name: string) => number} */
    const volume = (name) => volumes.get(name) ?? 0;
    const waiting = names.filter((name) => !this.#charted.includes(name));
    for (const name of waiting.sort((a, b) => volume(b) - volume(a)).slice(0, LINES)) {
      const least = Math.min(...this.#charted.map(volume));
      if (this.#charted.length < LINES) this.#charted.push(name);
      else if (volume(name) > TAKEOVER_FACTOR * least) {
        this.#charted[this.#charted.findIndex((other) => volume(other) === least)] = name;
      }
    }
  }

  /**
   * The channel of each line.
   * @returns {readonly string[]}
   */
  get charted() {
    return this.#charted;
  }

  /**
   * Unix times in ms, then the averaged rates of each of the `LINES` lines, then those of all other channels.
   * @returns {[number[], ...(number | null)[][]]}
   */
  columns() {
    const samples = this.#samples;
    const lines = Array.from({ length: LINES }, (_, line) => {
      const name = this.#charted[line];
      return samples.map(({ rates }) =>
        rates && name !== undefined ? (rates.get(name) ?? 0) : null,
      );
    });
    const rest = samples.map(({ rates, total }, index) =>
      rates
        ? Math.max(
            0,
            lines.reduce((left, line) => left - (line[index] ?? 0), total),
          )
        : null,
    );
    // Subtraction leaves rounding errors, which are not worth a line.
    const hasRest = rest.some((rate) => rate !== null && rate > 1e-6);
    const rates = [...lines, hasRest ? rest : rest.map(() => null)];
    return [samples.map(({ time }) => time), ...rates.map(movingAverage)];
  }
}

/**
 * Breaks stay breaks, and no average reaches across one.
 * @type {(rates: (number | null)[]) => (number | null)[]}
 */
function movingAverage(rates) {
  /** @type {number[]} */
  let recent = [];
  return rates.map((rate) => {
    recent = rate === null ? [] : [...recent, rate].slice(-AVERAGE_SECONDS);
    return rate === null ? null : recent.reduce((a, b) => a + b) / recent.length;
  });
}
