// The events that the monitor has read, for the first subscription of the program.

import { ClosedError } from "./errors.js";
import type { MeshEvent } from "./values.js";
import { Condition } from "./waiting.js";

/** Maximum number of unread events. It equals the Rust library's limit for its first subscription. */
const EVENTS_MAX = 4096;

export class EventQueue {
  #events: MeshEvent[] = [];
  #dropped = 0;
  #changes = new Condition();
  #error: Error | undefined;

  /** Adds an event. A full queue drops its oldest one, and reports that as `lagged`. */
  push(event: MeshEvent): void {
    if (this.#error) return;
    if (this.#events.push(event) > EVENTS_MAX) {
      this.#events.shift();
      this.#dropped += 1;
    }
    this.#changes.notify();
  }

  /** Ends the queue after its present events. */
  end(error: Error): void {
    this.#error ??= error;
    this.#changes.notify();
  }

  take(): MeshEvent | undefined {
    if (this.#dropped === 0) return this.#events.shift();
    const description = `${this.#dropped} events were dropped because they were not read in time`;
    this.#dropped = 0;
    return { type: "lagged", description, nodeId: null, name: null, reason: null, metadata: null };
  }

  /** Waits for an event. Returns `false` once the queue is closed or the node has left. */
  async fill(signal?: AbortSignal): Promise<boolean> {
    while (this.#events.length === 0) {
      if (this.#error instanceof ClosedError) return false;
      if (this.#error) throw this.#error;
      await this.#changes.changed(this.#changes.version, Infinity, signal);
    }
    return true;
  }

  close(): void {
    this.#events = [];
    this.#dropped = 0;
    this.#error = new ClosedError("the subscription is closed");
    this.#changes.notify();
  }
}
