// Received messages, requests and replies.

import type { MessageHead } from "./protocol.js";

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** A payload, and the member that sent it. */
export class Received {
  /** The sender's node id, which it has proved with its key. */
  readonly sender: string;
  readonly payload: Uint8Array;

  /** @internal */
  constructor(sender: string, payload: Uint8Array) {
    this.sender = sender;
    this.payload = payload;
  }

  /** The payload as UTF-8, with U+FFFD for invalid bytes. */
  get text(): string {
    return decoder.decode(this.payload);
  }
}

/** A request from another member. */
export class IncomingRequest extends Received {
  /** The name that the sender chose. */
  readonly senderName: string;

  /** @internal */
  constructor(sender: string, senderName: string, payload: Uint8Array) {
    super(sender, payload);
    this.senderName = senderName;
  }
}

/** A message of a channel. */
export class Message extends Received {
  readonly type = "message";
  readonly channel: string;
  /** The name that the sender chose. */
  readonly senderName: string;
  /** The number of the sender's join. */
  readonly epoch: number;
  /** The message's number among those of this sender, epoch and channel. */
  readonly sequence: number;
  /** The publish time by the sender's clock. */
  readonly published: Date;
  /** Empty, unless the message is the value of a key. */
  readonly keyBytes: Uint8Array;
  readonly id: string | null;
  /** The first value of each header. The object has no prototype. */
  readonly headers: Readonly<Record<string, string>> = Object.create(null);
  /** Whether this node published it. */
  readonly own: boolean;
  /** Whether it belongs to the subscription's history. */
  readonly history: boolean;
  /** `false` for a volatile or hop-limited message. */
  readonly reliable: boolean;

  /** @internal */
  constructor(head: MessageHead, key: Uint8Array, payload: Uint8Array) {
    super(head[1], payload);
    const [channel, , name, epoch, sequence, publishedMs, , , id, headers, own, history, reliable] =
      head;
    this.channel = channel;
    this.senderName = name;
    this.epoch = epoch;
    this.sequence = sequence;
    this.published = new Date(publishedMs);
    this.keyBytes = key;
    this.id = id;
    for (const [header, value] of headers)
      (this.headers as Record<string, string>)[header] ??= value;
    this.own = own;
    this.history = history;
    this.reliable = reliable;
  }

  /** The key as UTF-8, or an empty string. */
  get key(): string {
    return decoder.decode(this.keyBytes);
  }

  /** Whether the message deletes the value of its key. */
  get deleted(): boolean {
    return this.keyBytes.length > 0 && this.payload.length === 0;
  }
}
