// The page's link: `PAGE#TICKET`, followed by `&open` for an open mesh, or `&member` for one that enrolls.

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

export function parseLink(href: string): Link | "no_ticket" | "damaged_ticket" {
  const [ticket = "", ...flags] = new URL(href).hash.slice(1).toLowerCase().split("&");
  if (ticket === "") return "no_ticket";
  if (!TICKET.test(ticket)) return "damaged_ticket";
  const { protocol, host, pathname } = new URL("peerchannel", href);
  const listener = `${protocol === "https:" ? "wss" : "ws"}://${host}${pathname}`;
  return { ticket, open: flags.includes("open"), member: flags.includes("member"), listener };
}
