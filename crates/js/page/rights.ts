// What this member may do in the page's channels.

import type { Mesh } from "./peerchannel.js";

type Access = "read" | "publish";

/** Returns whether the member has a right in a channel whose name has one level. */
export function may(mesh: Mesh, access: Access, channel: string): boolean {
  const patterns = ["#", "+", "+/#", channel, `${channel}/#`];
  const granting = ["all", ...patterns.map((pattern) => `${access}:${pattern}`)];
  return mesh.rights.split(" ").some((right) => granting.includes(right));
}

/** Names the rights that the member lacks in a channel, or returns an empty string. */
export function missingRights(mesh: Mesh, channel: string): string {
  const missing = (["read", "publish"] as const).filter((access) => !may(mesh, access, channel));
  if (missing.length === 0) return "";
  const names = missing.map((access) => `“${access}:${channel}”`).join(" and ");
  return `Your invitation lacks the right${missing.length > 1 ? "s" : ""} ${names}.`;
}
