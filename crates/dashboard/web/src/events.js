/** @file The event log: joins, failures, partitions and gaps. */

import { byId, create } from "./dom.js";
import { clock } from "./format.js";
import { Log } from "./log.js";

/** Enough for every member of the largest topology to join and leave. */
const EVENTS_MAX = 1024;

export class EventLog {
  #log = new Log(byId("events-rows"), byId("events-newer"), createRow);
  /** @type {MeshEvent[]} */
  #events = [];

  /** @param {MeshEvent[]} events */
  record(events) {
    this.#events = [...this.#events, ...events].slice(-EVENTS_MAX);
  }

  render() {
    this.#log.render(this.#events);
  }
}

/** @type {(event: MeshEvent) => HTMLElement} */
function createRow({ time, kind, text }) {
  const tag = create("span", "kind", kind);
  tag.dataset.kind = kind;
  return create("li", "", create("time", "", clock(time)), tag, create("span", "body", text));
}
