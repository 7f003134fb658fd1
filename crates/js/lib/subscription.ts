// A subscription to messages, and its cursor.

import { FLAG, MILLIS, SIGNAL, TEXT, checkOptions, integerFrom } from "./arguments.js";
import { Batches } from "./batches.js";
import type { Result } from "./bridge.js";
import type { Context } from "./context.js";
import { ClosedError, LossError } from "./errors.js";
import { Message } from "./message.js";
import type { Entry, Start } from "./protocol.js";
import type { Abortable, LossReport } from "./values.js";

export type Item = Message | LossReport;

export interface SubscribeOptions {
  /** Starts with up to this many past messages. */
  history?: number;
  /** Starts with the messages since a time, or of an age in milliseconds. */
  since?: Date | number;
  /** Starts with the latest value of each key, and never yields a superseded one. */
  latest?: boolean;
  /**
   * The name under which the position is stored. If there is one, the subscription resumes from it, and
   * `history` and `since` are ignored.
   */
  cursor?: string;
  /** Resumes from an earlier `Subscription.cursor`. `null` only makes that property available. */
  from?: string | null;
  /** Lets unread messages wait in the node's retention, instead of dropping them when the queue is full. */
  lossless?: boolean;
  /** Ends the subscription after its history. */
  untilCaughtUp?: boolean;
  /** Ends the subscription, without counting the last item as handled. A read then throws the signal's reason. */
  signal?: AbortSignal;
}

/** An item, or the end of the history, and the cursor after it. */
interface Step {
  item: Item | undefined;
  cursor: string | undefined;
}

/** An async iterator of messages and loss reports. It ends when it is closed or the node leaves. */
export class Subscription implements AsyncIterableIterator<Item> {
  /** Resolves when all of the history has been read. It stays pending if the subscription ends first. */
  readonly caughtUp: Promise<void>;
  #context: Context;
  #options: SubscribeOptions;
  #batches: Batches<Entry, Step>;
  /** The storage name of the cursor, until the subscription is closed. */
  #storageName: string | undefined;
  #cursor: string | undefined;
  #storedCursor: string | undefined;
  #announceCaughtUp!: () => void;
  #onAbort = () => this.#end();

  /** @internal */
  constructor(context: Context, channels: string, isPattern: boolean, options: SubscribeOptions) {
    const start = startOf(options);
    options.signal?.throwIfAborted();
    if (options.cursor !== undefined) {
      const name = `cursor ${JSON.stringify([channels, options.cursor])}`;
      if (context.cursorsInUse.has(name)) {
        throw new TypeError(`another subscription uses the cursor "${options.cursor}"`);
      }
      this.#storedCursor = context.storage.get(name);
      this.#storageName = name;
      context.cursorsInUse.add(name);
    }
    this.#context = context;
    this.#options = { ...options };
    this.#cursor = this.#storedCursor ?? options.from ?? undefined;
    this.caughtUp = new Promise((resolve) => (this.#announceCaughtUp = resolve));
    const [from, tracksCursor, lossless] = [this.#cursor, hasCursor(options), !!options.lossless];
    this.#batches = new Batches(context.bridge, {
      open: { subscribe: { channels, isPattern, start, from, tracksCursor, lossless } },
      read: (id) => ({ readMessages: id }),
      decode,
    });
    options.signal?.addEventListener("abort", this.#onAbort);
  }

  /**
   * The position after the last item that was returned. It needs the option `cursor` or `from`, and is
   * `undefined` until the history begins or, with `latest`, until all initial values were read.
   */
  get cursor(): string | undefined {
    return this.#cursor;
  }

  /** Waits for the next item. The previous one now counts as handled. An abort loses nothing. */
  async next(options?: Abortable): Promise<IteratorResult<Item, undefined>> {
    if (options !== undefined) checkOptions(options, { signal: SIGNAL });
    options?.signal?.throwIfAborted();
    for (;;) {
      this.#storeCursor();
      // The storage is released with the node, so the next join would repeat the buffered items.
      const { error } = this.#context.bridge;
      if (error && this.#storageName !== undefined) {
        this.close();
        if (!(error instanceof ClosedError)) throw error;
      }
      const step = this.#batches.take();
      if (step) {
        this.#cursor = step.cursor ?? this.#cursor;
        if (step.item) return { done: false, value: step.item };
        this.#announceCaughtUp();
        if (this.#options.untilCaughtUp) this.close();
      } else if (!(await this.#fill(options?.signal))) {
        this.#options.signal?.throwIfAborted();
        return this.return();
      }
    }
  }

  /** Yields only messages. A loss report closes the subscription and throws `LossError`. */
  async *messages(): AsyncGenerator<Message, void, undefined> {
    for await (const item of this) {
      if (item.type !== "message") {
        // The report counts as handled, or each resumed subscription would fail at it again.
        this.close();
        throw new LossError(item.description, { cause: item });
      }
      yield item;
    }
  }

  /** Counts all returned items as handled, and waits until the named cursor is stored. Call it before a leave. */
  async save(): Promise<void> {
    const { error } = this.#context.bridge;
    if (error && this.#storageName !== undefined && this.#cursor !== this.#storedCursor)
      throw error;
    this.#storeCursor();
    await this.#context.storage.flush();
  }

  /** Ends the subscription. All returned items count as handled. */
  close(): void {
    this.#storeCursor();
    this.#end();
  }

  /**
   * Ends the subscription, as leaving a `for await` loop does. The last item does not count as handled, because
   * a `break` cannot be told from an exception.
   */
  async return(): Promise<IteratorReturnResult<undefined>> {
    this.#end();
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async #fill(signal?: AbortSignal): Promise<boolean> {
    try {
      return await this.#batches.fill(signal);
    } catch (error) {
      if (!signal?.aborted) this.#end();
      throw error;
    }
  }

  #end(): void {
    if (this.#storageName !== undefined) this.#context.cursorsInUse.delete(this.#storageName);
    this.#storageName = undefined;
    this.#options.signal?.removeEventListener("abort", this.#onAbort);
    this.#batches.close();
  }

  #storeCursor(): void {
    const [name, cursor] = [this.#storageName, this.#cursor];
    if (name === undefined || cursor === undefined || cursor === this.#storedCursor) return;
    if (this.#context.bridge.error) return;
    this.#context.storage.set(name, cursor);
    this.#storedCursor = cursor;
  }
}

function hasCursor({ cursor, from }: SubscribeOptions): boolean {
  return cursor !== undefined || from !== undefined;
}

function startOf(options: SubscribeOptions): Start {
  checkOptions(options, {
    history: integerFrom(0),
    since: [
      (value) => (value instanceof Date ? !Number.isNaN(+value) : MILLIS[0](value)),
      "a Date, or an age in milliseconds",
    ],
    latest: FLAG,
    cursor: TEXT,
    from: [(value) => value === null || typeof value === "string", "a string or null"],
    lossless: FLAG,
    untilCaughtUp: FLAG,
    signal: SIGNAL,
  });
  const { history, since, latest, cursor, from } = options;
  if ([history !== undefined, since !== undefined, latest].filter(Boolean).length > 1) {
    throw new TypeError("give only one of history, since and latest");
  }
  if (cursor !== undefined && from !== undefined) {
    throw new TypeError("give only one of cursor and from");
  }
  if (latest) return "latest";
  if (since instanceof Date) return { time: Math.max(+since, 0) };
  if (since !== undefined) return { age: since };
  if (history !== undefined || hasCursor(options)) return { last: history ?? 0 };
  if (options.untilCaughtUp) {
    throw new TypeError("untilCaughtUp needs one of history, since, latest, cursor and from");
  }
  return "live";
}

function decode({ value, payload }: Result<Entry[]>): Step[] {
  let offset = 0;
  // Copies, so that a message that the program keeps does not keep its whole batch alive.
  const bytes = (length: number) => payload.slice(offset, (offset += length));
  return value.map(({ message, report, cursor }) => ({
    item: message ? new Message(message, bytes(message[6]), bytes(message[7])) : report,
    cursor,
  }));
}
