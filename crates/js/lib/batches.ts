// Reads an object of the Worker in batches. It holds at most two: the one that is being consumed, and the next.

import type { Bridge, Result } from "./bridge.js";
import { ClosedError } from "./errors.js";
import type { Command } from "./protocol.js";
import { abortable, ignore } from "./waiting.js";

export interface Source<Raw, Item> {
  open: Command;
  read(id: number): Command;
  decode(batch: Result<Raw[]>): Item[];
}

export class Batches<Raw, Item> {
  #bridge: Bridge;
  #source: Source<Raw, Item>;
  #id: number;
  #ready: Promise<unknown>;
  #items: Item[] = [];
  #position = 0;
  #next: Promise<Result<Raw[]>>;
  #closing = new AbortController();

  constructor(bridge: Bridge, source: Source<Raw, Item>) {
    this.#bridge = bridge;
    this.#source = source;
    const { id, ready } = bridge.open(source.open);
    this.#id = id;
    this.#ready = ready;
    this.#next = ready.then(() => this.#read());
    this.#next.catch(ignore);
  }

  /** Returns the next item, if it has arrived. */
  take(): Item | undefined {
    return this.#position < this.#items.length ? this.#items[this.#position++] : undefined;
  }

  /**
   * Waits for more items, after `take` has returned none. Returns `false` once this reader is closed or the
   * node has left. An abort loses nothing.
   */
  async fill(signal?: AbortSignal): Promise<boolean> {
    const next = this.#next;
    try {
      const batch = await abortable(next, signal);
      this.#closing.signal.throwIfAborted();
      // A concurrent call may have taken this batch.
      if (next !== this.#next) return true;
      this.#items = this.#source.decode(batch);
    } catch (error) {
      if (error instanceof ClosedError) return false;
      throw error;
    }
    this.#position = 0;
    this.#next = this.#read();
    this.#next.catch(ignore);
    return true;
  }

  close(): void {
    this.#items = [];
    this.#closing.abort(new ClosedError("the subscription is closed"));
    this.#ready.then(() => this.#bridge.release(this.#id), ignore);
  }

  #read(): Promise<Result<Raw[]>> {
    return this.#bridge.call(this.#source.read(this.#id), this.#closing.signal);
  }
}
