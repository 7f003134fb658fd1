// The frame of the page: its title, the connection state, the tabs of a narrow screen, and the
// space that an on-screen keyboard leaves.

import { byId, setText } from "./dom.js";

const CONNECTION_LABELS = {
  connecting: "Connecting…",
  catching_up: "Catching up…",
  online: "Online",
  offline: "Offline",
};

/** Higher counts are shown as "99+". */
const UNREAD_SHOWN_MAX = 99;

let title = document.title;
let unread = 0;

export function setUpLayout(): void {
  const tabs = document.querySelectorAll<HTMLButtonElement>("#tabs button");
  for (const tab of tabs) {
    tab.onclick = () => {
      byId("app").dataset.view = tab.dataset.view;
      for (const other of tabs) other.setAttribute("aria-pressed", String(other === tab));
    };
  }

  // Safari's keyboard covers the page instead of resizing it.
  const viewport = window.visualViewport;
  viewport?.addEventListener("resize", () => {
    if (viewport.scale > 1.01) return;
    document.documentElement.style.setProperty("--visible-height", `${viewport.height}px`);
    scrollTo(0, 0);
  });
}

export function showMeshName(name: string): void {
  byId("mesh-name").textContent = name;
  title = `\u2068${name}\u2069 · Peer Channel`;
  showUnread(unread);
}

export function showConnection(state: keyof typeof CONNECTION_LABELS): void {
  byId("app").dataset.connection = state;
  // A new name takes a new node, which would drop the changes that wait for the network.
  byId<HTMLButtonElement>("rename").disabled = state === "offline";
  setText(byId("connection"), CONNECTION_LABELS[state]);
}

export function showUnread(count: number): void {
  unread = count;
  const text = count > UNREAD_SHOWN_MAX ? `${UNREAD_SHOWN_MAX}+` : String(count);
  document.title = count > 0 ? `(${text}) ${title}` : title;
  byId("unread").hidden = count === 0;
  setText(byId("unread"), text);
  setText(byId("jump-label"), count > 0 ? `${text} new` : "Latest");
}
