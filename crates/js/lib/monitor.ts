// Follows the events of a mesh, for the calls that wait for a neighbor. It also remembers the
// members' URLs and a renewed credential for the next join.

import type { Bridge } from "./bridge.js";
import type { NodeStorage } from "./context.js";
import { ClosedError, JoinError, type JoinErrorReason } from "./errors.js";
import { EventQueue } from "./event-queue.js";
import { Events, readEvents } from "./events.js";
import { rememberUrls, storeCredential } from "./storage/records.js";
import type { Member, MeshEvent, Status } from "./values.js";
import { Condition, ignore } from "./waiting.js";

/** How long other listeners may still answer after one has refused. It allows for a slow handshake. */
const REFUSAL_GRACE_MS = 2_000;

export class Monitor {
  /** All events since the join. Only the Worker's first subscription has the early ones, and the monitor takes it. */
  readonly events = new EventQueue();
  #bridge: Bridge;
  #storage: NodeStorage;
  #changes = new Condition();
  #rights: string;
  #isOnline = false;
  #wasOnline = false;
  #isListing = false;
  /** The last lasting refusal since the node went offline, and the time of the first. */
  #refusal: { error: JoinError; since: number } | undefined;

  constructor(bridge: Bridge, storage: NodeStorage, rights: string) {
    this.#rights = rights;
    this.#bridge = bridge;
    this.#storage = storage;
    this.#follow()
      .catch((error) => this.events.end(error))
      .finally(() => this.#note({ type: "offline", reason: null, description: "" }));
  }

  get rights(): string {
    return this.#rights;
  }

  get isOnline(): boolean {
    return this.#isOnline;
  }

  async online(signal?: AbortSignal): Promise<void> {
    for (;;) {
      const seen = this.#changes.version;
      const { online, resolvers } = await this.#bridge.ask<Status>("status", signal);
      if (online) return this.#note({ type: "online", reason: null, description: "" });
      // A remembered URL may lead to another mesh of this name by now.
      const hasGrace = resolvers.length > 1 || this.#refusal?.error.reason === "unknown_mesh";
      const due = (this.#refusal?.since ?? Infinity) + (hasGrace ? REFUSAL_GRACE_MS : 0);
      const remaining = due - performance.now();
      if (this.#refusal && remaining <= 0) throw this.#refusal.error;
      if (!this.#refusal && !this.#wasOnline && resolvers.every(({ error }) => error !== null)) {
        throw joinError("unreachable", resolvers.map(({ error }) => error).join("; "));
      }
      await this.#changes.changed(seen, remaining, signal);
    }
  }

  async #follow(): Promise<void> {
    for await (const event of new Events(readEvents(this.#bridge))) {
      this.#note(event);
      if (event.type === "members_known" || event.type === "member_up") this.#rememberUrls();
      if (event.type === "certificate_renewed") this.#storeCredential();
      if (event.type === "rights_changed") this.#rights = await this.#bridge.ask<string>("rights");
      this.events.push(event);
    }
    this.events.end(new ClosedError("this node has left the mesh"));
  }

  #note({ type, reason, description }: Pick<MeshEvent, "type" | "reason" | "description">): void {
    if (type === "online" || type === "offline") {
      if (this.#isOnline && type === "online") return;
      this.#isOnline = type === "online";
      this.#wasOnline ||= this.#isOnline;
      this.#refusal = undefined;
    } else if (type === "refused" && reason !== "temporary") {
      // Any other refusal says more than that of a listener without the mesh.
      if (!this.#refusal || reason !== "unknown_mesh") {
        const error = joinError(reason as JoinErrorReason, description);
        this.#refusal = { error, since: this.#refusal?.since ?? performance.now() };
      }
    }
    this.#changes.notify();
  }

  #storeCredential(): void {
    this.#bridge
      .ask<string | null>("credential")
      .then((text) => storeCredential(this.#storage, text), ignore)
      .catch((error) => console.warn("peerchannel: cannot store the renewed certificate:", error));
  }

  /** Lists the members once for a burst of events. */
  #rememberUrls(): void {
    if (this.#isListing) return;
    this.#isListing = true;
    this.#bridge
      .ask<Member[]>("members")
      .finally(() => (this.#isListing = false))
      .then((members) => rememberUrls(this.#storage, members), ignore);
  }
}

function joinError(reason: JoinErrorReason, message: string): JoinError {
  return Object.assign(new JoinError(message), { reason, code: reason });
}
