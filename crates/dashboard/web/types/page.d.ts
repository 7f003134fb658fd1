// Types that the page's modules share.

/** A member's status and diagnostics reduced to one word, which is also its CSS and graph class. */
type State =
  "failed" | "unreachable" | "slow" | "suspended" | "left" | "no-data" | "pending" | "ok";

/** A member with what the views derive from the topology. */
interface MemberView extends Member {
  /** Printable, and distinct from the labels of other members. */
  label: string;
  state: State;
  observer: boolean;
  links: Link[];
  /** The median round-trip time of `links`. */
  rtt_ms: number | null;
}

/** A topology with its members by id. */
interface Mesh extends Omit<Topology, "members"> {
  members: Map<string, MemberView>;
}

/** What the user has picked out, in any view. */
interface Focus {
  selected: string | null;
  /** The ids that match the search; null without a search. */
  matches: Set<string> | null;
}

type ConnectionState = "connecting" | "live" | "stale" | "lost";

interface Point {
  x: number;
  y: number;
}

/** A rectangle around its center. */
interface Box extends Point {
  width: number;
  height: number;
}

/** The element of one item of a `KeyedList`. */
interface Row<T> {
  element: HTMLElement;
  update?: (item: T) => void;
}

/** A label in the graph. */
interface Label {
  key: string;
  className: string;
  /** A state or path, which graph.css turns into a color. */
  tone: string;
  title: string;
  /** A second line, or empty. */
  detail: string;
}
