// The reasons why the page cannot join, each with advice.

import { JoinError } from "./peerchannel.js";

export const PROBLEMS = {
  no_ticket: {
    title: "You need an invitation",
    advice:
      "Open the whole link that you were sent, including the part after “#”, or scan its QR code. " +
      "The command “peerchannel web” prints both.",
    canReload: false,
  },
  not_enrolled: {
    title: "You need an invitation",
    advice: "This link is for browsers that are already members. Ask for an invitation link.",
    canReload: true,
  },
  damaged_ticket: {
    title: "This link is damaged",
    advice: "It may have been cut off or changed. Copy the whole link again, or scan its QR code.",
    canReload: false,
  },
  refused_ticket: {
    title: "This link is no longer valid",
    advice: "It has expired, was revoked or is used up. Ask the person who sent it for a new one.",
    canReload: false,
  },
  unknown_mesh: {
    title: "This link does not match the mesh",
    advice: "The server now runs another mesh, or the link is incomplete. Ask for a new link.",
    canReload: true,
  },
  declined: {
    title: "The mesh declined this browser",
    advice:
      "It was banned or expelled, its invitation has lapsed, or a member runs an incompatible release. " +
      "Ask the person who invited you.",
    canReload: true,
  },
  unreachable: {
    title: "Cannot reach the mesh",
    advice:
      "Check that you are on the right network, that “peerchannel web” is still running, " +
      "and that any proxy passes WebSockets. This page keeps trying.",
    canReload: true,
  },
  no_webassembly: {
    title: "This browser cannot run the page",
    advice:
      "The page needs WebAssembly. Use a current browser, " +
      "or turn off its lockdown or enhanced security mode for this site.",
    canReload: false,
  },
  crashed: {
    title: "The page has stopped",
    advice: "A part of it did not load or has failed. Reload it; your unsent messages are kept.",
    canReload: true,
  },
};

export type Problem = keyof typeof PROBLEMS;

const BY_REASON: Record<JoinError["reason"], Problem> = {
  credential: "unknown_mesh",
  ticket: "refused_ticket",
  unknown_mesh: "unknown_mesh",
  declined: "declined",
  unreachable: "unreachable",
  invalid: "damaged_ticket",
};

export function problemOf(error: unknown): Problem {
  return error instanceof JoinError ? BY_REASON[error.reason] : "crashed";
}
