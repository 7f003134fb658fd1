/** @file Banners for conditions that affect the whole page: no server, no links, partitions. */

import { byId, create, setText } from "./dom.js";
import { clock, count, plural, printable } from "./format.js";
import { KeyedList } from "./keyed-list.js";

/** @typedef {{ title: string, text: string, severity: "error" | "warning" }} Banner */

/** Sizes of more partitions than this would not fit on a line. */
const SIZES_MAX = 6;

export class Banners {
  #list = new KeyedList(byId("banners"), (banner) => banner.title, createRow);

  /**
   * @param {ConnectionState} connection
   * @param {{ update: Update, mesh: Mesh } | null} latest
   */
  render(connection, latest) {
    const age = latest ? `Showing data from ${clock(latest.update.time)}. ` : "";
    if (connection === "lost") {
      const text = `${age}Reconnecting. If the command was restarted, open the new URL that it printed.`;
      this.#list.render([{ title: "The dashboard server is gone.", text, severity: "error" }]);
    } else if (connection === "stale") {
      const text = `${age}The dashboard server has stopped sending updates.`;
      this.#list.render([{ title: "The data is stale.", text, severity: "warning" }]);
    } else {
      this.#list.render(
        latest ? [...meshBanners(latest.mesh), ...rosterBanners(latest.update)] : [],
      );
    }
  }
}

/** @type {(mesh: Mesh) => Banner[]} */
function meshBanners(mesh) {
  /** @type {Banner[]} */
  const banners = [];
  const observer = mesh.members.get(mesh.observer);
  if (observer?.links.length === 0 && observer.data !== "pending") {
    const text =
      "The dashboard has no link to any member. If the mesh is running, check its name, credential and resolver.";
    banners.push({ title: "Offline.", text, severity: "warning" });
  }
  if (mesh.partitions > 1) {
    const members = [...mesh.members.values()];
    const sizes = Array.from({ length: Math.min(mesh.partitions, SIZES_MAX) }, (_, index) =>
      count(members.filter((member) => member.partition === index).length),
    );
    const of =
      mesh.partitions > SIZES_MAX ? "" : ` of ${new Intl.ListFormat("en").format(sizes)} members`;
    const text = `${count(mesh.partitions)} groups${of} have no link between them.`;
    banners.push({ title: "The mesh is partitioned.", text, severity: "error" });
  }
  return banners;
}

/** @type {(update: Update) => Banner[]} */
function rosterBanners({ roster, topology }) {
  if (roster.expiring === 0) return [];
  const command = `peerchannel renew ${printable(topology.mesh)}`;
  const text = `The roster lists ${plural(roster.expiring, "such member")}. As the owner, run “${command}”.`;
  return [{ title: "Certificates are about to expire.", text, severity: "warning" }];
}

/** @type {(banner: Banner) => Row<Banner>} */
function createRow({ title, severity }) {
  const text = create("span");
  return {
    element: create("p", severity, create("strong", "", title), text),
    update: (banner) => setText(text, banner.text),
  };
}
