// Waits that an `AbortSignal` or a timeout can end.

import { TimeoutError } from "./errors.js";

/** Waits for a promise. An abort ends only this wait. */
export async function abortable<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  if (!signal) return promise;
  signal.throwIfAborted();
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener("abort", abort);
    promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

/** Waits up to `timeout` milliseconds for a promise, and then throws `TimeoutError`. */
export function within<T>(promise: Promise<T>, timeout: number): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = startTimer(() => reject(new TimeoutError(`no answer in ${timeout} ms`)), timeout);
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

function startTimer(action: () => void, delay: number): ReturnType<typeof setTimeout> | undefined {
  // `setTimeout` fires at once for a longer delay.
  return delay < 2 ** 31 ? setTimeout(action, delay) : undefined;
}

/** Wakes those who wait for a change of some state. */
export class Condition {
  #waiting = new Set<() => void>();
  #version = 0;

  /** Counts the changes. */
  get version(): number {
    return this.#version;
  }

  notify(): void {
    this.#version += 1;
    for (const wake of this.#waiting) wake();
  }

  /** Waits until the version differs from `seen`, or for at most `timeout` milliseconds. */
  async changed(seen: number, timeout: number, signal?: AbortSignal): Promise<void> {
    if (seen !== this.#version) return;
    let wake!: () => void;
    const woken = new Promise<void>((resolve) => this.#waiting.add((wake = resolve)));
    const timer = startTimer(wake, timeout);
    try {
      await abortable(woken, signal);
    } finally {
      clearTimeout(timer);
      this.#waiting.delete(wake);
    }
  }
}

/** For a promise whose failure is reported elsewhere. */
export function ignore(): void {}
