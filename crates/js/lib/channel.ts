// A channel of a mesh: publishing, subscribing and requests.

import {
  FLAG,
  FUNCTION,
  MILLIS,
  PAYLOAD,
  SIGNAL,
  TEXT,
  check,
  checkOptions,
  integerFrom,
  recordOf,
  toBytes,
  type Rule,
} from "./arguments.js";
import type { Context } from "./context.js";
import { ClosedError } from "./errors.js";
import { Received } from "./message.js";
import { Published } from "./published.js";
import { Server, type Handler } from "./server.js";
import { Subscription, type SubscribeOptions } from "./subscription.js";
import type { Abortable, Member, Payload } from "./values.js";

/** The default timeout of a request, as in the Rust library. */
const REQUEST_TIMEOUT_MS = 10_000;

const HEADERS = recordOf(TEXT[0], "strings");

const DUE: Rule = [
  (value) => (value instanceof Date || MILLIS[0](value)) && Number.isFinite(Number(value)),
  "a Date, or a finite number of milliseconds, 0 or more",
];

const RECIPIENT: Rule = [
  (value) => TEXT[0](value) || TEXT[0]((value as Member | null)?.nodeId),
  "a member, a node id or a name",
];

export interface PublishOptions extends Abortable {
  /** Makes the message the latest value of this key. */
  key?: Payload;
  /** Messages with one id in one channel within 10 minutes count once, so the publish is safe to repeat. */
  id?: string;
  headers?: Record<string, string>;
  /** When consumer groups may start the job: a time, or a delay in milliseconds. Subscribers get it at once. */
  due?: Date | number;
}

export interface RequestOptions extends Abortable {
  /** A member, or its name, node id or short id. Default: any free member that serves the channel. */
  to?: Member | string;
  /** In milliseconds. Default: 10 s. */
  timeout?: number;
  /** Whether the request moves to another member if the first is gone, and may run twice. Default: yes. */
  failover?: boolean;
}

export class Channel {
  readonly name: string;
  #context: Context;

  /** @internal */
  constructor(context: Context, name: string) {
    check("the channel's name", name, TEXT);
    this.name = name;
    this.#context = context;
  }

  /**
   * Publishes a message, in the order of the calls. Resolves when this node has accepted it, which is before
   * another member has it. An aborted publish is sent once or not at all.
   */
  async publish(payload: Payload, options: PublishOptions = {}): Promise<Published> {
    checkOptions(options, { key: PAYLOAD, id: TEXT, headers: HEADERS, due: DUE, signal: SIGNAL });
    const { bridge, isLeaving } = this.#context;
    if (isLeaving) throw new ClosedError("this node has left the mesh");
    const command = { publish: { ...this.#envelope(options), volatile: false } };
    return new Published(bridge, await bridge.send(command, toBytes(payload), options.signal));
  }

  /** Sends a small message that may be lost and is never retained, such as a pointer's position. */
  async publishVolatile(payload: Payload, options: { key?: Payload } = {}): Promise<void> {
    checkOptions(options, { key: PAYLOAD });
    const command = { publish: { ...this.#envelope(options), volatile: true } };
    await this.#context.bridge.send(command, toBytes(payload));
  }

  /** Deletes the latest value of a key, by publishing an empty one. */
  async delete(key: Payload, options: Abortable = {}): Promise<Published> {
    checkOptions(options, { signal: SIGNAL });
    if (toBytes(key).length === 0) throw new TypeError("the key must not be empty");
    return this.publish("", { ...options, key });
  }

  /** Subscribes to this channel. An invalid name or cursor fails the first read. */
  subscribe(options: SubscribeOptions = {}): Subscription {
    return new Subscription(this.#context, this.name, false, options);
  }

  /** Sends a request, and returns the reply. */
  async request(payload: Payload, options: RequestOptions = {}): Promise<Received> {
    checkOptions(options, { to: RECIPIENT, timeout: MILLIS, failover: FLAG, signal: SIGNAL });
    const { failover = true, timeout = REQUEST_TIMEOUT_MS, signal } = options;
    const to = typeof options.to === "object" ? options.to.nodeId : options.to;
    const command = { request: { channel: this.name, to, failover, timeout } };
    const reply = await this.#context.bridge.send<string>(command, toBytes(payload), signal);
    return new Received(reply.value, reply.payload);
  }

  /** Answers this channel's requests, with up to `concurrency` (1) running handlers. */
  async serve(handler: Handler, options: { concurrency?: number } = {}): Promise<Server> {
    check("the handler", handler, FUNCTION);
    checkOptions(options, { concurrency: integerFrom(1) });
    const { bridge } = this.#context;
    const { id } = await bridge.call({ serve: [this.name, options.concurrency ?? 1] });
    return new Server(bridge, id, handler);
  }

  #envelope({ key = "", id, headers = {}, due }: PublishOptions) {
    return {
      channel: this.name,
      key: [...toBytes(key)],
      id,
      headers: Object.entries(headers),
      due: typeof due === "number" ? Date.now() + due : due?.getTime(),
    };
  }
}
