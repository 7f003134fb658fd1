// The reliable publishes that the node has not accepted yet. They queue in the Worker, where a leave would
// overtake them.

import { ClosedError } from "./errors.js";
import { ignore, within } from "./waiting.js";

export class Publishes {
  /** The bridge limits their number. */
  #waiting = new Set<Promise<unknown>>();
  #isClosed = false;
  #cutOff = 0;

  /** Starts a publish, unless the node is leaving. */
  run<T>(start: () => Promise<T>): Promise<T> {
    if (this.#isClosed) throw new ClosedError("this node has left the mesh");
    const result = start();
    this.#waiting.add(result);
    result.then(
      () => this.#waiting.delete(result),
      (error) => {
        this.#waiting.delete(result);
        if (error instanceof ClosedError) this.#cutOff += 1;
      },
    );
    return result;
  }

  /** Refuses further publishes. */
  close(): void {
    this.#isClosed = true;
  }

  /** Waits up to `timeout` milliseconds until none is waiting, and returns the rest of that time. */
  async drain(timeout: number): Promise<number> {
    const deadline = performance.now() + timeout;
    await within(Promise.allSettled(this.#waiting), timeout).catch(ignore);
    return Math.max(Math.ceil(deadline - performance.now()), 0);
  }

  /** The number that are waiting, or have failed because the node left. */
  get unaccepted(): number {
    return this.#waiting.size + this.#cutOff;
  }
}
