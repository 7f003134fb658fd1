// The page's link: `PAGE#TICKET`, followed by `&open` for an open mesh, or `&member` for one that enrolls.

import { load, save } from "./support.js";

export interface Link {
  ticket: string;
  open: boolean;
  /** Whether only a browser that has enrolled can join. */
  member: boolean;
  /** The WebSocket listener next to the page, which works even if the ticket's URLs do not. */
  listener: string;
}

/** `join` takes any other text for the name of a mesh. */
const TICKET = /^pc\d[a-z0-9]{62,}$/;

/**
 * Reads the page's link. A ticket that may be a secret moves from the address bar, where it would be bookmarked or
 * shown on a shared screen, to the storage of this tab.
 */
export function takeLink(): Link | "no_ticket" | "damaged_ticket" {
  const storageName = `link ${location.pathname}`;
  const fragment = location.hash.slice(1) || load("sessionStorage", storageName);
  const link = parseLink(location.href, fragment);
  if (typeof link === "string" || link.open || link.member) return link;
  save("sessionStorage", storageName, fragment);
  // Without storage, a reload needs it.
  if (load("sessionStorage", storageName) === fragment) {
    history.replaceState(null, "", location.pathname + location.search);
  }
  return link;
}

/** Puts a ticket back that has turned out to admit nobody, so that the page can be bookmarked. */
export function showTicket({ ticket }: Link): void {
  history.replaceState(null, "", `#${ticket}`);
}

function parseLink(href: string, fragment: string): Link | "no_ticket" | "damaged_ticket" {
  const [ticket = "", ...flags] = fragment.toLowerCase().split("&");
  if (ticket === "") return "no_ticket";
  if (!TICKET.test(ticket)) return "damaged_ticket";
  const { protocol, host, pathname } = new URL("peerchannel", href);
  const listener = `${protocol === "https:" ? "wss" : "ws"}://${host}${pathname}`;
  return { ticket, open: flags.includes("open"), member: flags.includes("member"), listener };
}
