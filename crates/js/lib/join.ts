// Joining a mesh, on either platform.

import { FLAG, SIGNAL, TEXT, check, checkOptions, integerFrom, recordOf } from "./arguments.js";
import { Bridge, type StartThread } from "./bridge.js";
import type { NodeStorage } from "./context.js";
import { ClosedError } from "./errors.js";
import { Mesh, type Joined } from "./mesh.js";
import {
  identitySeed,
  rememberedUrls,
  storeCredential,
  storedCredential,
} from "./storage/records.js";
import type { Abortable, LogLevel, Settings, Storage } from "./values.js";

export interface JoinOptions extends Abortable {
  /** The mesh's password. It is never stored. */
  password?: string;
  /** Accepts a password that is easy to guess. */
  allowWeakPassword?: boolean;
  /** Joins a mesh without a credential, which is separate from a password mesh of the same name. */
  open?: boolean;
  /** A ticket for the named mesh. One that enrolls stores a credential, which later joins use. */
  ticket?: string;
  /** The `ws://` or `wss://` URL of a member, or a directory as `service:KEY@HOST:PORT`, or several. */
  resolver?: string | readonly string[];
  /** This node's display name, of at most 64 bytes. An enrolled member has the name of its invitation. */
  name?: string;
  /** Whether this node's subscriptions yield its own messages. Default: no. */
  echo?: boolean;
  /** Whether the node receives only the channels that it subscribes to. Default: yes. */
  selective?: boolean;
  /**
   * Where the node keeps its key and cursors. Only one node at a time may use it. Default: IndexedDB in a
   * browser, and memory in Node.js.
   */
  storage?: Storage;
  /** Maximum bytes queued in one subscription. Default: 16 MiB. */
  queueBytes?: number;
  /** Maximum number of items queued in one subscription. Default: 65,536. */
  queueItems?: number;
  /** Further settings by name, which take precedence. An unknown name is a `TypeError`. */
  settings?: Settings;
  /** What the node writes to the console. Default: `warn`. */
  log?: LogLevel;
}

/** @internal What differs between a browser and Node.js. */
export interface Platform {
  wasmUrl: string;
  startThread: StartThread;
  /** Returns `undefined` if nothing can be stored. */
  openStorage(meshName: string, signal?: AbortSignal): Promise<NodeStorage | undefined>;
}

const LOG_LEVELS: unknown[] = ["off", "error", "warn", "info"];

const SETTINGS = recordOf(
  (value) => ["string", "number", "boolean"].includes(typeof value),
  "strings, numbers and booleans",
);

/** @internal */
export async function joinOn(
  platform: Platform,
  mesh: string,
  options: JoinOptions,
): Promise<Mesh> {
  checkArguments(mesh, options);
  const { signal, log = "warn", password, ticket, queueBytes, queueItems, settings } = options;
  const {
    name = "",
    allowWeakPassword = false,
    open = false,
    echo = false,
    selective = true,
  } = options;
  const bridge = new Bridge(platform.startThread, { wasmUrl: platform.wasmUrl, log });
  let storage: NodeStorage | undefined;
  try {
    const meshName = await bridge.ask<string>({ meshName: mesh }, signal);
    if (!options.storage) storage = await platform.openStorage(meshName, signal);
    storage ??= borrowed(options.storage ?? new Map());
    const join = {
      ...{ mesh, name, password, allowWeakPassword, open, ticket, echo, queueBytes, queueItems },
      selective,
      settings,
      seed: identitySeed(storage),
      member: storedCredential(storage),
      resolvers: [options.resolver ?? [], rememberedUrls(storage)].flat(),
    };
    const joined = await bridge.ask<Joined>({ join }, signal);
    await storeCredential(storage, joined.credential);
    return new Mesh(bridge, storage, joined);
  } catch (error) {
    bridge.close(new ClosedError("the join failed"));
    await storage?.release();
    throw error;
  }
}

/** Wraps the program's own storage. */
function borrowed(storage: Storage): NodeStorage {
  let written: unknown;
  const flush = async () => void (await written);
  return {
    get: (name) => storage.get(name) ?? undefined,
    set: (name, value) => (written = storage.set(name, value)),
    flush,
    release: () => flush().catch((error) => console.warn("peerchannel: storage failed:", error)),
  };
}

function checkArguments(mesh: string, options: JoinOptions): void {
  check("the mesh", mesh, [TEXT[0], "a name or a ticket"]);
  const isStorage = (value: unknown) => {
    const { get, set } = (value ?? {}) as Partial<Storage>;
    return typeof get === "function" && typeof set === "function";
  };
  checkOptions(options, {
    password: TEXT,
    allowWeakPassword: FLAG,
    open: FLAG,
    ticket: TEXT,
    resolver: [(value) => [value].flat().every(TEXT[0]), "a string or an array of strings"],
    name: TEXT,
    echo: FLAG,
    selective: FLAG,
    storage: [isStorage, "an object with get and set, such as a Map"],
    queueBytes: integerFrom(1),
    queueItems: integerFrom(1),
    settings: SETTINGS,
    log: [(value) => LOG_LEVELS.includes(value), `one of ${LOG_LEVELS.join(", ")}`],
    signal: SIGNAL,
  });
}
