// The receipt of a published message.

import { MILLIS, SIGNAL, check, checkOptions, integerFrom } from "./arguments.js";
import type { Bridge, Result } from "./bridge.js";
import type { Abortable } from "./values.js";

/** The default timeout of `delivered`, as in the Rust library. */
const DELIVERED_TIMEOUT_MS = 10_000;

/** A message that this node has accepted. Other members may not have it yet. */
export class Published {
  readonly epoch: number;
  readonly sequence: number;
  #bridge: Bridge;
  #id: number;

  /** @internal */
  constructor(bridge: Bridge, { id, value }: Result<[epoch: number, sequence: number]>) {
    [this.epoch, this.sequence] = value;
    this.#bridge = bridge;
    this.#id = id;
    bridge.releaseWith(this, id);
  }

  /** Waits until a member that expects to keep running has the message. A page is never such a member. */
  async committed(options: Abortable = {}): Promise<void> {
    checkOptions(options, { signal: SIGNAL });
    await this.#bridge.ask({ committed: this.#id }, options.signal);
  }

  /** Waits up to `timeout` (10 s) until every other member has the message, and returns how many do. */
  async delivered(
    options: Abortable & { timeout?: number } = {},
  ): Promise<{ members: number; of: number }> {
    checkOptions(options, { timeout: MILLIS, signal: SIGNAL });
    const { timeout = DELIVERED_TIMEOUT_MS, signal } = options;
    return this.#bridge.ask({ delivered: [this.#id, timeout] }, signal);
  }

  /** Waits until `copies` archives have the message on disk. By default there is no timeout. */
  async stored(copies = 1, options: Abortable & { timeout?: number } = {}): Promise<void> {
    check("copies", copies, integerFrom(1));
    checkOptions(options, { timeout: MILLIS, signal: SIGNAL });
    const { timeout = Infinity, signal } = options;
    await this.#bridge.ask({ stored: [this.#id, copies, timeout] }, signal);
  }
}
