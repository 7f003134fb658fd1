// What the handles of one mesh share.

import type { Bridge } from "./bridge.js";
import type { Storage } from "./values.js";

/** The storage of one node, which nobody else uses until it is released. */
export interface NodeStorage extends Storage {
  /** The values that all nodes of this mesh share, if there can be several. */
  shared?: Storage;
  /** Waits until everything that was set is stored. */
  flush(): Promise<void>;
  release(): Promise<void>;
}

export interface Context {
  bridge: Bridge;
  storage: NodeStorage;
  /** Whether `leave` was called, after which reliable publishes are refused. */
  isLeaving: boolean;
  /** The storage names of the cursors of open subscriptions. */
  cursorsInUse: Set<string>;
}
