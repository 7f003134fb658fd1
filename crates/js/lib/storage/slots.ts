// The storage of a page. IndexedDB has *slots*, each with the key and the cursors of one node.
//
// A slot has at most one owner, which is assigned in a transaction. It is never taken from an owner that may
// still run: a frozen tab cannot be told from a crashed one, and Web Locks need a secure context. A slot is
// therefore free only if
// - its owner has released it in IndexedDB, when it left the mesh;
// - its owner has left a *note* in localStorage, when its page was unloaded or IndexedDB did not release the
//   slot in time. A transaction may not finish then, so the note also has the last changes; or
// - the browser has discarded its owner's page, and is now loading that tab again.
//
// sessionStorage names the slot that the tab used last. A duplicated tab inherits the name, finds the slot
// taken, and gets another one.

import type { NodeStorage } from "../context.js";
import type { Storage } from "../values.js";
import { abortable, ignore, within } from "../waiting.js";
import { randomHex } from "./records.js";

const DATABASE = "peerchannel";
const SLOTS = "slots";

/** How long a slot is kept after its last write, unless it is the last one. It is the longest life of a ticket. */
const UNUSED_MAX_MS = 30 * 86_400_000;

/** How long a join waits for IndexedDB, which never answers in some private modes or behind a frozen tab. */
const OPEN_TIMEOUT_MS = 10_000;

/** How long a leave waits for IndexedDB. It can be short, because a note then does the same. */
const RELEASE_TIMEOUT_MS = 2_000;

type Values = Record<string, string>;

interface Slot {
  id: string;
  mesh: string;
  owner: string | null;
  writtenAt: number;
  values: Values;
}

/** The prefix of this page's owner tokens. */
const PAGE = randomHex(8);

/** Takes a free slot of a mesh or creates one. Returns `undefined` if the browser denies storage or hangs. */
export async function openSlot(
  mesh: string,
  signal?: AbortSignal,
): Promise<NodeStorage | undefined> {
  const abandoning = new AbortController();
  const opening = OwnedSlot.open(mesh, abandoning.signal);
  try {
    return await within(abortable(opening, signal), OPEN_TIMEOUT_MS);
  } catch (error) {
    abandoning.abort();
    // The claim may be past the point where it can be abandoned.
    opening.then((slot) => slot.release()).catch(ignore);
    signal?.throwIfAborted();
    console.warn("peerchannel: the key and the cursors are kept only in memory:", error);
    return undefined;
  }
}

function openDatabase(): Promise<IDBDatabase> {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(DATABASE, 1);
    request.onupgradeneeded = () =>
      request.result.createObjectStore(SLOTS, { keyPath: "id" }).createIndex("mesh", "mesh");
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}

/** Stores a new slot, which takes the id and the values of a free one if there is any. */
async function claim(database: IDBDatabase, slot: Slot, signal: AbortSignal): Promise<void> {
  const { mesh } = slot;
  const tabKey = `peerchannel tab ${mesh}`;
  const [lastId, lastOwner] = sessionStorage.getItem(tabKey)?.split(" ") ?? [];
  const wasDiscarded = "wasDiscarded" in document && document.wasDiscarded === true;
  const isFree = ({ owner }: Slot) =>
    owner === null ||
    localStorage.getItem(noteKey(owner)) !== null ||
    (wasDiscarded && owner === lastOwner && !owner.startsWith(PAGE));

  const formerOwners: (string | null)[] = [];
  await write(database, (slots) => {
    const request = slots.index("mesh").getAll(mesh);
    request.onsuccess = () => {
      if (signal.aborted) return slots.transaction.abort();
      const all = (request.result as Slot[]).sort((a, b) => b.writtenAt - a.writtenAt);
      const free = all.filter(isFree);
      const chosen = free.find(({ id }) => id === lastId) ?? free[0];
      if (chosen) {
        const note = chosen.owner && localStorage.getItem(noteKey(chosen.owner));
        Object.assign(slot.values, chosen.values, JSON.parse(note ?? "{}"));
        slot.id = chosen.id;
      }
      for (const other of all) {
        if (other !== chosen && Date.now() - other.writtenAt < UNUSED_MAX_MS) continue;
        // An owner that still runs writes its slot again.
        slots.delete(other.id);
        formerOwners.push(other.owner);
      }
      slots.put({ ...slot, writtenAt: Date.now() });
    };
  });
  for (const owner of formerOwners) if (owner) localStorage.removeItem(noteKey(owner));
  sessionStorage.setItem(tabKey, `${slot.id} ${slot.owner}`);
}

class OwnedSlot implements NodeStorage {
  readonly shared: Storage;
  #database: IDBDatabase;
  #slot: Slot;
  #owner = PAGE + randomHex(8);
  /** The values that IndexedDB may not have yet. */
  #unsaved = new Map<string, string>();
  /** The last write, which may be running or waiting. */
  #written: Promise<void> = Promise.resolve();
  #isWriteWaiting = false;
  #isReleased = false;
  #hasWarned = false;

  private constructor(database: IDBDatabase, mesh: string) {
    this.#database = database;
    this.#slot = { id: randomHex(8), mesh, owner: this.#owner, writtenAt: 0, values: {} };
    const key = (name: string) => `peerchannel shared ${name} ${mesh}`;
    this.shared = {
      get: (name) => localStorage.getItem(key(name)) ?? undefined,
      set: (name, value) => localStorage.setItem(key(name), value),
    };
  }

  static async open(mesh: string, signal: AbortSignal): Promise<OwnedSlot> {
    const owned = new OwnedSlot(await openDatabase(), mesh);
    // The claim may be committed while the page is being unloaded, so the listener comes first.
    addEventListener("pagehide", owned.#onPageHide);
    try {
      await claim(owned.#database, owned.#slot, signal);
    } catch (error) {
      owned.#close();
      throw error;
    }
    return owned;
  }

  get(name: string): string | undefined {
    return this.#slot.values[name];
  }

  set(name: string, value: string): void {
    if (this.#isReleased) return;
    this.#slot.values[name] = value;
    this.#unsaved.set(name, value);
    this.#scheduleWrite();
  }

  async flush(): Promise<void> {
    if (this.#unsaved.size > 0 && !this.#isReleased) this.#scheduleWrite();
    await this.#written;
  }

  async release(): Promise<void> {
    this.#isReleased = true;
    this.#slot.owner = null;
    this.#scheduleWrite();
    const released = this.#written.then(() => {
      localStorage.removeItem(noteKey(this.#owner));
      this.#close();
    });
    await within(released, RELEASE_TIMEOUT_MS)
      .catch(() => this.#leaveNote())
      // If localStorage fails too, the listener tries again.
      .catch(ignore);
  }

  #leaveNote(): void {
    localStorage.setItem(noteKey(this.#owner), JSON.stringify(Object.fromEntries(this.#unsaved)));
    removeEventListener("pagehide", this.#onPageHide);
  }

  #close(): void {
    removeEventListener("pagehide", this.#onPageHide);
    this.#database.close();
  }

  /** A page in the back/forward cache may run again, so it keeps its slot like a frozen one. */
  #onPageHide = ({ persisted }: PageTransitionEvent) => {
    if (persisted) return;
    this.#isReleased = true;
    this.#leaveNote();
  };

  /** At most one write runs and one waits, however often values change. */
  #scheduleWrite(): void {
    if (this.#isWriteWaiting) return;
    this.#isWriteWaiting = true;
    const next = () => this.#write();
    this.#written = this.#written.then(next, next);
    this.#written.catch((error) => {
      if (!this.#hasWarned) console.warn("peerchannel: cannot store the key or a cursor:", error);
      this.#hasWarned = true;
    });
  }

  async #write(): Promise<void> {
    this.#isWriteWaiting = false;
    const saving = [...this.#unsaved];
    await write(this.#database, (slots) => {
      const request = slots.get(this.#slot.id);
      request.onsuccess = () => {
        // A late write of an unloaded page must not undo the next owner's claim.
        const stored = request.result as Slot | undefined;
        if (stored && stored.owner !== this.#owner) return;
        slots.put({ ...this.#slot, writtenAt: Date.now() });
      };
    });
    for (const [name, value] of saving) {
      if (this.#unsaved.get(name) === value) this.#unsaved.delete(name);
    }
  }
}

function noteKey(owner: string): string {
  return `peerchannel released ${owner}`;
}

/** Runs a transaction on the slots, and waits until it is complete. */
function write(database: IDBDatabase, work: (slots: IDBObjectStore) => void): Promise<void> {
  return new Promise((resolve, reject) => {
    const transaction = database.transaction(SLOTS, "readwrite");
    transaction.oncomplete = () => resolve();
    transaction.onabort = () => reject(transaction.error);
    work(transaction.objectStore(SLOTS));
  });
}
