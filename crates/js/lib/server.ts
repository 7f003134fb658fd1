// Serves the requests of a channel with a handler.

import { toBytes } from "./arguments.js";
import type { Bridge, Result } from "./bridge.js";
import { IncomingRequest } from "./message.js";
import type { Payload } from "./values.js";

/** Returns the reply. An exception becomes the requester's `RequestError`, with its message. */
export type Handler = (request: IncomingRequest) => Payload | void | Promise<Payload | void>;

type Accepted = Result<{ sender: string; senderName: string }>;

export class Server {
  #bridge: Bridge;
  #handler: Handler;
  #id: number;

  /** @internal */
  constructor(bridge: Bridge, id: number, handler: Handler) {
    this.#bridge = bridge;
    this.#handler = handler;
    this.#id = id;
    // The loop ends when the server is closed or the node is gone, which `Mesh.closed` reports.
    this.#accept(id).catch(() => bridge.release(id));
  }

  /** Takes no more requests. Running handlers still reply. */
  close(): void {
    // That ends the wait for a request. Canceling it instead would fail one that has just arrived.
    this.#bridge.release(this.#id);
  }

  /** The module yields no more than `concurrency` unanswered requests. */
  async #accept(id: number): Promise<never> {
    for (;;) {
      const accepted: Accepted = await this.#bridge.call({ accept: id });
      this.#answer(accepted).catch(() => this.#bridge.release(accepted.id));
    }
  }

  async #answer({ id, value, payload }: Accepted): Promise<void> {
    let reply: Uint8Array;
    try {
      const request = new IncomingRequest(value.sender, value.senderName, payload);
      reply = toBytes((await this.#handler(request)) ?? "");
    } catch (error) {
      console.error("peerchannel: a request handler failed:", error);
      return this.#bridge.ask({ answer: [id, String(error)] });
    }
    await this.#bridge.send({ answer: [id, null] }, reply);
  }
}
