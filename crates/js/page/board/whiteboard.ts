// The whiteboard and its tools.

import { byId, setText } from "../dom.js";
import type { Mesh } from "../peerchannel.js";
import { may, missingRights } from "../rights.js";
import { touches } from "./geometry.js";
import { followInput, type Gesture } from "./input.js";
import { Pen } from "./pen.js";
import { Picture, STROKES_MAX } from "./picture.js";
import { BOARD_CHANNEL, Replica } from "./replica.js";
import type { Point } from "./stroke.js";

/** In board units. It is about 5 px on a phone. */
const ERASER_RADIUS = 28;

export class Whiteboard {
  #picture = new Picture(() => this.#scheduleUpdate());
  #replica = new Replica(this.#picture, (text) => this.#warn(text));
  #pen = new Pen(this.#picture, this.#replica);
  #tools = byId<HTMLFormElement>("tools");
  #warning = "";
  #missingRights = "";
  #mayDraw = true;
  #isUpdateDue = false;

  constructor() {
    followInput((point) => this.#begin(point));
    for (const choice of this.#tools.querySelectorAll<HTMLElement>("input:not([name=tool])")) {
      choice.onclick = () => (this.#choice("tool").value = "pen");
    }
    this.#tools.onsubmit = (event) => event.preventDefault();
    byId("undo").onclick = () => this.#pen.undo();
    addEventListener("keydown", (event) => {
      const isUndo = (event.ctrlKey || event.metaKey) && !event.shiftKey && event.key === "z";
      if (!isUndo || !byId("whiteboard").contains(event.target as Node)) return;
      event.preventDefault();
      this.#pen.undo();
    });

    const dialog = byId<HTMLDialogElement>("clear-dialog");
    byId("clear").onclick = () => dialog.showModal();
    byId("clear-cancel").onclick = () => dialog.close();
    byId("clear-confirm").onclick = () => {
      dialog.close();
      this.#erase(this.#picture.keys());
    };
  }

  /** Resolves when the current picture is shown. */
  attach(mesh: Mesh): Promise<void> {
    this.#missingRights = missingRights(mesh, BOARD_CHANNEL);
    this.#mayDraw = may(mesh, "publish", BOARD_CHANNEL);
    for (const input of this.#tools.querySelectorAll("input")) input.disabled = !this.#mayDraw;
    this.#scheduleUpdate();
    return this.#replica.attach(mesh);
  }

  #begin(start: Point): Gesture {
    if (!this.#mayDraw) return { move() {}, end() {} };
    this.#warn("");
    if (this.#choice("tool").value === "eraser") return this.#beginErasing(start);
    const [color, width] = [+this.#choice("color").value, +this.#choice("width").value];
    this.#pen.down(start, { color, width });
    return { move: (point) => this.#pen.move(point), end: () => this.#pen.up() };
  }

  #beginErasing(start: Point): Gesture {
    let last = start;
    const move = (point: Point) => {
      this.#erase(this.#picture.keys((stroke) => touches(stroke, [last, point], ERASER_RADIUS)));
      last = point;
    };
    move(start);
    return { move, end() {} };
  }

  #erase(keys: string[]): void {
    for (const key of keys) this.#replica.write(key, undefined);
  }

  #choice(name: string): RadioNodeList {
    return this.#tools.elements.namedItem(name) as RadioNodeList;
  }

  #warn(text: string): void {
    this.#warning = text;
    this.#scheduleUpdate();
  }

  /** Updates the controls once for a batch of changes. */
  #scheduleUpdate(): void {
    if (this.#isUpdateDue) return;
    this.#isUpdateDue = true;
    setTimeout(() => {
      this.#isUpdateDue = false;
      const { size } = this.#picture;
      byId<HTMLButtonElement>("undo").disabled = !this.#pen.canUndo;
      byId<HTMLButtonElement>("clear").disabled = size === 0 || !this.#mayDraw;
      byId("board-empty").hidden = size > 0 || !this.#mayDraw;
      byId("board").setAttribute(
        "aria-label",
        `Drawing area, ${size} stroke${size === 1 ? "" : "s"}`,
      );
      const fullness =
        size >= STROKES_MAX ? "The board is full. Erase something to draw more." : "";
      setText(byId("board-warning"), this.#missingRights || this.#warning || fullness);
    });
  }
}
