// Keeps the page in its mesh: joins, asks for the password, follows the connection, and joins again
// when the user takes another name, because a node's name is fixed.

import { CHAT_CHANNEL } from "./chat/chat.js";
import { askPassword, hideGate, showProblem } from "./gate.js";
import { showConnection } from "./layout.js";
import { showTicket, type Link } from "./link.js";
import { ClosedError, JoinError, join, type Mesh } from "./peerchannel.js";
import { problemOf } from "./problems.js";
import { may } from "./rights.js";
import { delay, ignore } from "./support.js";

/** How long a listener may stay silent before it is reported as unreachable. */
const SILENCE_MAX_MS = 15_000;

/** How often the page checks whether a node that was refused or reached nobody is online after all. */
const RECHECK_INTERVAL_MS = 1_000;

/** How long a change of name waits for messages that are still being sent. */
const LEAVE_TIMEOUT_MS = 2_000;

/** Connects the page's parts to a node that is online. Resolves when they have read their history. */
type Attach = (mesh: Mesh) => Promise<unknown>;

export class Session {
  #link: Link;
  #name: string;
  #password: string | undefined;
  #mesh: Mesh | undefined;
  #wantsRejoin = false;
  #wasOnline = false;
  /** Counts the times that the node came online or went offline. */
  #transitions = 0;

  constructor(link: Link, name: string) {
    this.#link = link;
    this.#name = name;
  }

  /** Runs until the page is unloaded, or has a problem that only the user can solve. */
  async run(attach: Attach): Promise<void> {
    do {
      this.#wantsRejoin = false;
      try {
        await this.#joinAndStay(attach);
      } catch (error) {
        if (isRefusal(error, "credential") && this.#link.member) return showProblem("not_enrolled");
        if (!isRefusal(error, "credential") || this.#link.open) {
          return showProblem(problemOf(error), error);
        }
        showTicket(this.#link);
        this.#password = await askPassword(this.#password === undefined ? "first" : "wrong");
        this.#wantsRejoin = true;
      }
    } while (this.#wantsRejoin);
  }

  rename(name: string): void {
    this.#name = name;
    this.#wantsRejoin = true;
    this.#mesh?.leave({ timeout: LEAVE_TIMEOUT_MS }).catch(ignore);
  }

  async #joinAndStay(attach: Attach): Promise<void> {
    showConnection("connecting");
    const { ticket, open, listener } = this.#link;
    const mesh = await join(ticket, {
      open,
      resolver: listener,
      name: this.#name,
      password: this.#password,
      // The page's user did not choose the password, and cannot change it.
      allowWeakPassword: true,
      echo: true,
    });
    this.#mesh = mesh;
    try {
      if (!this.#wantsRejoin) await this.#stay(mesh, attach);
    } catch (error) {
      if (!(error instanceof ClosedError)) throw error;
    } finally {
      this.#transitions++;
      await mesh.leave({ timeout: 0 }).catch(ignore);
    }
    const crash = await mesh.closed;
    if (crash) throw crash;
  }

  async #stay(mesh: Mesh, attach: Attach): Promise<void> {
    await this.#waitOnline(mesh);
    this.#catchUp(attach(mesh));
    for await (const event of mesh.events()) {
      if (event.type === "expelled" && event.nodeId === mesh.nodeId) {
        showConnection("offline");
        return showProblem("declined");
      }
      if (event.type !== "offline") continue;
      this.#transitions++;
      showConnection("offline");
      try {
        await this.#waitOnline(mesh);
        this.#catchUp(readNewestMessage(mesh));
      } catch (error) {
        // The remaining events tell whether the node has left because it was expelled.
        if (!(error instanceof ClosedError)) throw error;
      }
    }
  }

  /** Shows why the node is not online for as long as it is not. Throws if waiting cannot help. */
  async #waitOnline(mesh: Mesh): Promise<void> {
    for (;;) {
      try {
        await mesh.online({ signal: AbortSignal.timeout(SILENCE_MAX_MS) });
        this.#wasOnline = true;
        return hideGate();
      } catch (error) {
        if (isRefusal(error, "credential") || isRefusal(error, "ticket")) throw error;
        const isSilent = error instanceof DOMException;
        if (!isSilent && !(error instanceof JoinError)) throw error;
        const problem = isSilent ? "unreachable" : problemOf(error);
        // A conversation stays readable while the network is down.
        if (problem === "unreachable" && this.#wasOnline) showConnection("offline");
        else showProblem(problem, isSilent ? undefined : error);
        await delay(RECHECK_INTERVAL_MS);
      }
    }
  }

  #catchUp(done: Promise<unknown>): void {
    const transition = ++this.#transitions;
    showConnection("catching_up");
    void done.catch(ignore).then(() => {
      if (transition === this.#transitions) showConnection("online");
    });
  }
}

function isRefusal(error: unknown, reason: JoinError["reason"]): boolean {
  return error instanceof JoinError && error.reason === reason;
}

/** A running subscription does not report the end of a repair, so a second one asks for the newest message. */
async function readNewestMessage(mesh: Mesh): Promise<void> {
  if (!may(mesh, "read", CHAT_CHANNEL)) return;
  const newest = mesh.channel(CHAT_CHANNEL).subscribe({ history: 1, untilCaughtUp: true });
  while (!(await newest.next()).done);
}
