// The user's own name, and the labels and avatars of members.

import { element, printable } from "./dom.js";
import type { Member } from "./peerchannel.js";
import { load, save } from "./support.js";

/** The protocol's limit. */
const NAME_BYTES_MAX = 64;

/** The number of `.hue-N` classes. */
const HUES = 8;

const ADJECTIVES = "Amber Brave Calm Eager Gentle Jolly Keen Lucky Merry Nimble Quiet Swift";
const ANIMALS = "Badger Crane Falcon Fox Heron Koala Lynx Otter Panda Robin Seal Wren";

export interface Author {
  nodeId: string;
  name: string;
}

export type Labeler = (author: Author) => string;

let name = cleanName(load("localStorage", "name"));

/** Returns the remembered name, or generates one. */
export function ownName(): string {
  if (name === "") setOwnName(`${pick(ADJECTIVES)} ${pick(ANIMALS)}`);
  return name;
}

export function setOwnName(chosen: string): void {
  name = chosen;
  save("localStorage", "name", name);
}

/** Returns a valid member name, or an empty string. */
export function cleanName(text: string): string {
  const visible = text.replace(/\s+/g, " ").replace(/(?![\u200c\u200d])\p{C}/gu, "");
  const normalized = visible.normalize().trim();
  const { read } = new TextEncoder().encodeInto(normalized, new Uint8Array(NAME_BYTES_MAX));
  return normalized.slice(0, read).trim();
}

/** Labels members as `peerchannel chat` does: a name that is not unique gets the start of the node id. */
export function labeler(present: Member[]): Labeler {
  /** `null` if several members have the name. */
  const holders = new Map<string, string | null>();
  for (const member of present) {
    const normalized = member.name.normalize();
    holders.set(normalized, holders.has(normalized) ? null : member.nodeId);
  }
  return (author) => {
    const shortId = author.nodeId.slice(0, 10);
    if (author.name === "") return shortId;
    const holder = holders.get(author.name.normalize());
    const isShared = holder !== undefined && holder !== author.nodeId;
    const imitatesLabel = /#[0-9a-f]{6,}$/i.test(author.name);
    return printable(isShared || imitatesLabel ? `${author.name}#${shortId}` : author.name);
  };
}

/** The color follows the key, which nobody else can use. */
export function hueClass({ nodeId }: Author): string {
  return `hue-${parseInt(nodeId.slice(0, 2), 16) % HUES}`;
}

export function avatar(author: Author): HTMLElement {
  const initial = /[\p{L}\p{N}\p{Emoji_Presentation}]/u.exec(author.name)?.[0] ?? "#";
  const created = element("span", `avatar ${hueClass(author)}`, initial.toUpperCase());
  created.setAttribute("aria-hidden", "true");
  return created;
}

function pick(words: string): string {
  const all = words.split(" ");
  return all[Math.floor(Math.random() * all.length)]!;
}
