/** @file The selected member's diagnostics and links. */

import { byId, create, setAttribute, setText } from "./dom.js";
import { byteRate, bytes, count, milliseconds, printable, rate } from "./format.js";
import { KeyedList } from "./keyed-list.js";
import { byLabel, explanation, otherEnd, stateText } from "./mesh.js";

/** @typedef {{ name: string, value: string, hint?: string, wide?: boolean, warn?: boolean }} Fact */
/** @typedef {{ link: Link, neighbor: MemberView }} Neighbor */

export class Details {
  #panel = byId("details");
  #facts = new KeyedList(byId("details-facts"), (fact) => fact.name, createFactRow);
  #links;

  /** @param {(node: string | null) => void} onSelect */
  constructor(onSelect) {
    this.#links = new KeyedList(
      byId("details-links"),
      (/** @type {Neighbor} */ { neighbor }) => neighbor.node,
      ({ neighbor }) =>
        createLinkRow(() => {
          // The clicked row is about to go, and the focus would go with it.
          byId("details-close").focus({ preventScroll: true });
          onSelect(neighbor.node);
        }),
    );
    byId("details-close").addEventListener("click", () => onSelect(null));
  }

  /**
   * @param {Mesh} mesh
   * @param {Focus} focus
   */
  render(mesh, { selected }) {
    const member = mesh.members.get(selected ?? "");
    this.#panel.hidden = !member;
    if (!member) return;
    const roles = [member.observer && "observer", member.archive && "archive"];
    setText(byId("details-name"), member.label);
    setText(byId("details-state"), [stateText(member), ...roles].filter(Boolean).join(" · "));
    setText(byId("details-reason"), explanation(member));
    setAttribute(byId("details-mark"), "data-state", member.state);
    setAttribute(byId("details-state"), "data-state", member.state);
    this.#facts.render(factsOf(member));
    const neighbors = member.links.flatMap((link) => {
      const neighbor = mesh.members.get(otherEnd(link, member.node));
      return neighbor ? [{ link, neighbor }] : [];
    });
    this.#links.render(neighbors.sort((a, b) => byLabel(a.neighbor, b.neighbor)));
  }
}

/** @type {(member: MemberView) => Fact[]} */
function factsOf({ node, addresses, rights, diagnostics }) {
  const identity = [
    { name: "Id", value: node, wide: true },
    { name: "Addresses", value: printable(addresses.join(", ")) || "none known", wide: true },
    ...(rights === "all" ? [] : [{ name: "Rights", value: printable(rights), wide: true }]),
  ];
  if (!diagnostics) return identity;
  const { rates, published, delivered, gaps, dropped } = diagnostics;
  return [
    ...identity,
    { name: "Published", value: `${count(published)} · ${rate(rates?.published)}` },
    { name: "Delivered", value: `${count(delivered)} · ${rate(rates?.delivered)}` },
    { name: "Gaps", value: count(gaps), warn: gaps > 0, hint: "Messages it reported as lost" },
    {
      name: "Dropped",
      value: count(dropped),
      warn: dropped > 0,
      hint: "Messages its application read too slowly to get",
    },
    {
      name: "Backlog",
      value: bytes(diagnostics.backlog_bytes),
      hint: "Waiting for its application",
    },
    { name: "Queued", value: bytes(diagnostics.queue_bytes), hint: "Waiting for its links" },
    {
      name: "Retained",
      value: bytes(diagnostics.retained_bytes),
      hint: "Kept for history and repair",
    },
    { name: "Version", value: printable(diagnostics.version) },
  ];
}

/** @type {(fact: Fact) => Row<Fact>} */
function createFactRow({ name, hint, wide }) {
  const value = create("dd", "text");
  const element = create("div", wide ? "wide" : "", create("dt", "", name), value);
  setAttribute(element, "title", hint ?? null);
  return {
    element,
    update(fact) {
      setText(value, fact.value);
      value.classList.toggle("warn", fact.warn ?? false);
    },
  };
}

/** @type {(onClick: () => void) => Row<Neighbor>} */
function createLinkRow(onClick) {
  const [mark, name, path] = [create("i", "mark"), create("button", "plain text"), create("td")];
  const number = () => create("td", "number");
  const [rtt, received, sent, queue] = [number(), number(), number(), number()];
  const element = create(
    "tr",
    "",
    create("td", "", create("div", "named", mark, name)),
    path,
    rtt,
    received,
    sent,
    queue,
  );
  element.addEventListener("click", onClick);
  return {
    element,
    update({ link, neighbor }) {
      const fromA = link.a === neighbor.node;
      setAttribute(mark, "data-state", neighbor.state);
      setAttribute(path, "data-path", link.path);
      setText(name, neighbor.label);
      setText(path, link.path);
      setText(rtt, milliseconds(link.rtt_ms));
      setText(received, byteRate(fromA ? link.a_to_b : link.b_to_a));
      setText(sent, byteRate(fromA ? link.b_to_a : link.a_to_b));
      setText(queue, bytes(link.queue_bytes));
      setAttribute(queue, "title", link.congested ? "Congested" : null);
      queue.classList.toggle("congested", link.congested);
    },
  };
}
