// The node's key, its credential and the members' URLs in a storage.

import type { NodeStorage } from "../context.js";
import type { Member, Storage } from "../values.js";

/** Maximum number of remembered URLs. Each is dialed at the next join. */
const URLS_MAX = 4;

/** Returns the seed of the node's key, which is created if it is missing. */
export function identitySeed(storage: Storage): number[] {
  let hex = storage.get("identity");
  if (hex === undefined) storage.set("identity", (hex = randomHex(32)));
  if (typeof hex !== "string" || !/^[0-9a-f]{64}$/.test(hex)) {
    throw new TypeError('the "identity" in the storage must be 64 hex digits');
  }
  return Array.from(hex.matchAll(/../g), ([digits]) => parseInt(digits, 16));
}

/** Returns the credential of an enrolled member. */
export function storedCredential(storage: NodeStorage): string | undefined {
  return (storage.shared ?? storage).get("member") ?? undefined;
}

export async function storeCredential(storage: NodeStorage, text: string | null): Promise<void> {
  if (text === null || text === storedCredential(storage)) return;
  (storage.shared ?? storage).set("member", text);
  if (!storage.shared) await storage.flush();
}

export function rememberedUrls(storage: Storage): string[] {
  return storage.get("urls")?.match(/\S+/g) ?? [];
}

/** Replaces the remembered URLs with those of the live members, if they have any. */
export function rememberUrls(storage: Storage, members: Member[]): void {
  const live = members.filter(({ status }) => status === "alive");
  const urls = live.flatMap(({ websocketUrl }) => websocketUrl ?? []).slice(0, URLS_MAX);
  const text = urls.join(" ");
  if (text !== "" && text !== storage.get("urls")) storage.set("urls", text);
}

export function randomHex(bytes: number): string {
  const random = crypto.getRandomValues(new Uint8Array(bytes));
  return Array.from(random, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
