/** @file The controls of `peerchannel demo --dashboard`: add a node, or kill one. */

import { byId, setText } from "./dom.js";
import { isPresent } from "./mesh.js";
import { send } from "./server.js";

export class DemoControls {
  #kill = byId("demo-kill", HTMLButtonElement);
  #status = byId("demo-status");
  /**
   * The members of which the kill button picks one.
   * @type {MemberView[]}
   */
  #victims = [];
  /**
   * Killed members that the mesh has not yet reported as failed.
   * @type {Set<string>}
   */
  #killed = new Set();

  constructor() {
    byId("demo-add").addEventListener("click", async () => {
      this.#report((await send("demo/add", {})).error, "");
    });
    this.#kill.addEventListener("click", async () => {
      const [victim] = this.#victims.splice(Math.floor(Math.random() * this.#victims.length), 1);
      if (!victim) return;
      const { error } = await send("demo/kill", { node: victim.node });
      if (error === undefined) this.#killed.add(victim.node);
      this.#report(error, `Killed ${victim.label}. Waiting for the mesh to notice…`);
    });
  }

  /**
   * @param {boolean} demo
   * @param {Mesh} mesh
   * @param {Focus} focus
   */
  render(demo, mesh, { selected }) {
    byId("demo").hidden = !demo;
    if (!demo) return;
    const present = [...mesh.members.values()].filter(isPresent);
    for (const node of this.#killed) {
      if (present.some((member) => member.node === node)) continue;
      this.#killed.delete(node);
      if (this.#killed.size === 0) this.#report(undefined, "");
    }
    this.#victims = present.filter(
      ({ node, observer }) =>
        !observer && !this.#killed.has(node) && (selected === null || node === selected),
    );
    this.#kill.disabled = this.#victims.length === 0;
    setText(this.#kill, selected === null ? "Kill random node" : "Kill selected node");
  }

  /**
   * @param {string | undefined} error
   * @param {string} success
   */
  #report(error, success) {
    this.#status.textContent = this.#status.title = error ?? success;
    this.#status.classList.toggle("bad", error !== undefined);
  }
}
