// The list of messages: its size, its scroll position, and the count of unread ones.

import { byId } from "../dom.js";
import { showUnread } from "../layout.js";
import { continues } from "./rows.js";

/** Older rows are removed. A phone still lays out this many within a few frames. */
const ROWS_MAX = 500;

/** Within this distance of the end, the log follows new messages. */
const END_SLACK_PX = 32;

export class Log {
  #scroller = byId("log-scroller");
  #list = byId("log");
  #isFollowing = true;
  #scrollTop = 0;
  #isInHistory = true;
  #unread = 0;
  #isUpdateDue = false;

  constructor() {
    this.#scroller.onscroll = () => {
      const { scrollTop, scrollHeight, clientHeight } = this.#scroller;
      if (scrollHeight - scrollTop - clientHeight <= END_SLACK_PX) this.#setFollowing(true);
      else if (scrollTop < this.#scrollTop) this.#setFollowing(false);
      this.#scrollTop = scrollTop;
    };
    byId("jump").onclick = () => this.follow();
    new ResizeObserver(() => this.#scheduleUpdate()).observe(this.#scroller);
    document.addEventListener("visibilitychange", () => this.#scheduleUpdate());
  }

  get rows(): Iterable<Element> {
    return this.#list.children;
  }

  add(row: HTMLElement): void {
    // The history goes before what the user has written while it was loading.
    const next = this.#isInHistory ? this.#list.querySelector(".written-here") : null;
    this.#insert(row, next);
    if (!this.#isInHistory && !row.classList.contains("own")) {
      this.#unread++;
      // A hidden tab draws no frames, but shows its title.
      if (document.hidden) showUnread(this.#unread);
    }
  }

  addWritten(row: HTMLElement): void {
    row.classList.add("written-here");
    this.#insert(row, null);
    this.follow();
  }

  endHistory(): void {
    this.#isInHistory = false;
    this.#scroller.setAttribute("aria-busy", "false");
  }

  follow(): void {
    this.#setFollowing(true);
    this.#scheduleUpdate();
  }

  #insert(row: HTMLElement, next: Element | null): void {
    this.#list.insertBefore(row, next);
    regroup(row);
    regroup(next);
    if (this.#list.childElementCount > ROWS_MAX) {
      const oldest = this.#list.querySelector(":scope > :not(.unconfirmed)");
      const successor = oldest?.nextElementSibling ?? null;
      oldest?.remove();
      regroup(successor);
    }
    this.#scheduleUpdate();
  }

  #setFollowing(isFollowing: boolean): void {
    if (isFollowing === this.#isFollowing) return;
    this.#isFollowing = byId("jump").hidden = isFollowing;
    this.#scroller.classList.toggle("following", isFollowing);
    this.#scheduleUpdate();
  }

  /** Layout is read once per frame, however many messages arrive. */
  #scheduleUpdate(): void {
    if (this.#isUpdateDue) return;
    this.#isUpdateDue = true;
    requestAnimationFrame(() => {
      this.#isUpdateDue = false;
      if (this.#isFollowing && this.#scroller.clientHeight > 0) {
        this.#scroller.scrollTop = this.#scroller.scrollHeight;
        this.#scrollTop = this.#scroller.scrollTop;
        this.#unread = 0;
      }
      showUnread(this.#unread);
    });
  }
}

function regroup(row: Element | null): void {
  row?.classList.toggle("continued", continues(row, row.previousElementSibling));
}
