// The errors of the package. Bad arguments are a `TypeError`, and an aborted call throws its signal's reason.

import type { Failure } from "./protocol.js";

/** The base class of this package's errors. */
export class PeerChannelError extends Error {
  override name = "PeerChannelError";
  /** The stable code of the cause, as in Rust, Python and the JSON of the command. */
  code = "other";
}

/** Why a node is not in its mesh. */
export type JoinErrorReason =
  "credential" | "ticket" | "unknown_mesh" | "declined" | "unreachable" | "invalid";

/** `join` could not start the node, or `online` found that it is refused or reaches nobody. */
export class JoinError extends PeerChannelError {
  override name = "JoinError";
  reason: JoinErrorReason = "invalid";
}

/** The node has left the mesh, or the object was closed. */
export class ClosedError extends PeerChannelError {
  override name = "ClosedError";
  override code = "left";
}

/** The Worker did not load or has crashed. The node is gone; join again. */
export class WorkerError extends PeerChannelError {
  override name = "WorkerError";
}

/** A message was not accepted, or its receipt cannot be confirmed. */
export class PublishError extends PeerChannelError {
  override name = "PublishError";
}

/** Too many calls are waiting. Await earlier ones before making more. */
export class BusyError extends PeerChannelError {
  override name = "BusyError";
  override code = "busy";
}

/** A `timeout` has expired. */
export class TimeoutError extends PeerChannelError {
  override name = "TimeoutError";
  override code = "timed_out";
}

/** A ticket cannot be created or revoked. */
export class TicketError extends PeerChannelError {
  override name = "TicketError";
}

/** No other member has a name, or several do. */
export class MemberError extends PeerChannelError {
  override name = "MemberError";
}

/** A subscription's `messages()` met a loss report. */
export class LossError extends PeerChannelError {
  override name = "LossError";
}

/** The node has left, but some of its messages reached no member that stays. */
export class LeaveError extends PeerChannelError {
  override name = "LeaveError";
  /** The number of those messages. */
  uncommitted = 0;
}

/** A request got no reply. */
export class RequestError extends PeerChannelError {
  override name = "RequestError";
  reason:
    | "nobody"
    | "not_served"
    | "absent"
    | "unreachable"
    | "unsupported"
    | "busy"
    | "gone"
    | "timed_out"
    | "unanswered"
    | "failed"
    | "forbidden"
    | "other" = "other";
  /** Whether a member may have run the request. */
  mayHaveArrived = false;
}

const CLASSES: Record<string, new (message: string) => Error> = {
  ClosedError,
  JoinError,
  LeaveError,
  MemberError,
  PublishError,
  RequestError,
  TicketError,
  TimeoutError,
  TypeError,
};

/** @internal */
export function toError({ class: name, message, ...properties }: Failure): Error {
  return Object.assign(new (CLASSES[name] ?? PeerChannelError)(message), properties);
}
