/** @file The header: the mesh's name, its totals and the state of the connection. */

import { byId, setAttribute, setText } from "./dom.js";
import { byteRate, count, printable, rate } from "./format.js";
import { countProblems, linkRate } from "./mesh.js";

/** @type {Record<ConnectionState, string>} */
const CONNECTION = { connecting: "Connecting", live: "Live", stale: "Stale", lost: "Disconnected" };

/**
 * @param {Update} update
 * @param {Mesh} mesh
 */
export function renderTotals({ channels, other_channels_rate }, mesh) {
  const name = printable(mesh.mesh);
  const title = `${name} · Peer Channel`;
  if (document.title !== title) document.title = title;
  const problems = countProblems(mesh);
  setText(byId("mesh-name"), name);
  setText(byId("total-members"), `${mesh.complete ? "" : "≈ "}${count(mesh.size)}`);
  setText(byId("total-links"), `${mesh.complete ? "" : "≥ "}${count(mesh.links.length)}`);
  setText(byId("total-problems"), count(problems));
  byId("total-problems").classList.toggle("bad", problems > 0);
  setText(byId("total-rate"), rate(sum(channels, (channel) => channel.rate) + other_channels_rate));
  setText(byId("total-payload"), byteRate(sum(channels, (channel) => channel.byte_rate)));
  setText(byId("total-traffic"), byteRate(sum(mesh.links, linkRate)));
}

/** @param {ConnectionState} state */
export function renderConnection(state) {
  const indicator = byId("connection");
  if (indicator.dataset.state !== state) indicator.textContent = CONNECTION[state];
  setAttribute(indicator, "data-state", state);
  document.body.classList.toggle("outdated", state !== "live");
}

/** @type {<T>(items: T[], valueOf: (item: T) => number | null) => number} */
const sum = (items, valueOf) => items.reduce((total, item) => total + (valueOf(item) ?? 0), 0);
