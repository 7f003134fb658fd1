// A subscription to the events of a mesh.

import { SIGNAL, checkOptions } from "./arguments.js";
import { Batches } from "./batches.js";
import type { Bridge } from "./bridge.js";
import type { Abortable, MeshEvent } from "./values.js";

/** The Worker's batches, or an `EventQueue`. */
interface EventReader {
  take(): MeshEvent | undefined;
  fill(signal?: AbortSignal): Promise<boolean>;
  close(): void;
}

/** An async iterator of events. It ends when it is closed or the node leaves. */
export class Events implements AsyncIterableIterator<MeshEvent> {
  #reader: EventReader;
  #signal: AbortSignal | undefined;
  #onAbort = () => this.close();

  /** @internal */
  constructor(reader: EventReader) {
    this.#reader = reader;
  }

  /** @internal */
  closeOn(signal: AbortSignal | undefined): this {
    this.#signal = signal;
    signal?.addEventListener("abort", this.#onAbort);
    return this;
  }

  /** Waits for the next event. An abort loses nothing. */
  async next(options: Abortable = {}): Promise<IteratorResult<MeshEvent, undefined>> {
    checkOptions(options, { signal: SIGNAL });
    options.signal?.throwIfAborted();
    do {
      const value = this.#reader.take();
      if (value) return { done: false, value };
    } while (await this.#reader.fill(options.signal));
    this.#signal?.throwIfAborted();
    return this.return();
  }

  close(): void {
    this.#signal?.removeEventListener("abort", this.#onAbort);
    this.#reader.close();
  }

  /** Closes the subscription, as leaving a `for await` loop does. */
  async return(): Promise<IteratorReturnResult<undefined>> {
    this.close();
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator](): this {
    return this;
  }
}

/** @internal Subscribes to events in the Worker. */
export function readEvents(bridge: Bridge): EventReader {
  return new Batches<MeshEvent, MeshEvent>(bridge, {
    open: "events",
    read: (id) => ({ readEvents: id }),
    decode: ({ value }) =>
      value.map((event) => ({
        ...event,
        metadata: event.metadata && Uint8Array.from(event.metadata),
      })),
  });
}
