/** @file The MQTT listeners panel: each listener's clients, messages and losses. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { count, memberName, plural, printable } from "./format.js";
import { KeyedList } from "./keyed-list.js";

export class MqttTable {
  #list = new KeyedList(
    byId("mqtt-rows"),
    (/** @type {MqttListener} */ { node }) => node,
    createRow,
  );

  /** @param {MqttListener[]} listeners */
  render(listeners) {
    byId("mqtt").hidden = listeners.length === 0;
    this.#list.render(listeners);
  }
}

/** @type {() => Row<MqttListener>} */
function createRow() {
  const number = () => create("td", "number");
  const name = create("td");
  const [clients, received, sent, lost] = [number(), number(), number(), number()];
  return {
    element: create("tr", "", name, clients, received, sent, lost),
    update(listener) {
      setText(name, memberName(listener.name, listener.node));
      setAttribute(name, "title", listener.endpoints.map(printable).join("\n"));
      setText(clients, count(listener.clients));
      setAttribute(clients, "title", plural(listener.sessions, "session"));
      setText(received, count(listener.received));
      setText(sent, count(listener.sent));
      setText(lost, count(listener.lost));
      lost.classList.toggle("bad", listener.lost > 0);
    },
  };
}
