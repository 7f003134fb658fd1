// Turns a mouse, a finger, a stylus or the keyboard into gestures in board units.

import { byId } from "../dom.js";
import { BOARD_SIZE, type Point } from "./stroke.js";

/** How far an arrow key moves the cursor, in board units. */
const KEY_STEP = 40;

const ARROWS: Record<string, Point> = {
  ArrowLeft: [-1, 0],
  ArrowRight: [1, 0],
  ArrowUp: [0, -1],
  ArrowDown: [0, 1],
};

export interface Gesture {
  move(point: Point): void;
  end(): void;
}

/** Calls `begin` for each gesture. There is at most one at a time. */
export function followInput(begin: (point: Point) => Gesture): void {
  const board = byId<SVGSVGElement>("board");
  let active: { source: number | "keyboard"; gesture: Gesture } | undefined;
  let cursor: Point = [BOARD_SIZE / 2, BOARD_SIZE / 2];

  const end = (source: number | "keyboard") => {
    if (active?.source !== source) return;
    active.gesture.end();
    active = undefined;
  };
  const pointOf = ({ clientX, clientY }: PointerEvent) => {
    const { left, top, width, height } = board.getBoundingClientRect();
    return onBoard(
      ((clientX - left) / width) * BOARD_SIZE,
      ((clientY - top) / height) * BOARD_SIZE,
    );
  };

  board.onpointerdown = (event) => {
    end("keyboard");
    if (active || event.button !== 0) return;
    board.setPointerCapture(event.pointerId);
    active = { source: event.pointerId, gesture: begin(pointOf(event)) };
  };
  board.onpointermove = (event) => {
    if (active?.source !== event.pointerId) return;
    // Only a secure context has the positions between two frames.
    const samples = event.getCoalescedEvents?.() ?? [];
    for (const sample of samples.length > 0 ? samples : [event])
      active.gesture.move(pointOf(sample));
  };
  board.onpointerup = board.onpointercancel = (event) => end(event.pointerId);
  board.addEventListener("lostpointercapture", (event) => end(event.pointerId));

  board.onkeydown = (event) => {
    const arrow = ARROWS[event.key];
    if (arrow) {
      cursor = onBoard(cursor[0] + arrow[0] * KEY_STEP, cursor[1] + arrow[1] * KEY_STEP);
      byId("cursor").setAttribute("transform", `translate(${cursor})`);
      if (active?.source === "keyboard") active.gesture.move(cursor);
    } else if (event.key !== " " && event.key !== "Enter") {
      return;
    } else if (!event.repeat) {
      if (active) end("keyboard");
      else active = { source: "keyboard", gesture: begin(cursor) };
    }
    event.preventDefault();
  };
  board.onblur = () => end("keyboard");
}

function onBoard(x: number, y: number): Point {
  const clamp = (value: number) => Math.min(Math.max(Math.round(value) || 0, 0), BOARD_SIZE);
  return [clamp(x), clamp(y)];
}
