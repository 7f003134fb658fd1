// The globals of a test's page. `joinIn` adds `mesh`.

import * as peerchannel from "./peerchannel.js";

Object.assign(globalThis, {
  peerchannel,

  /** For values that a test keeps between its calls. */
  state: {},

  /** Reads `count` items, or all: a message as its text, and a loss report as its description. */
  async take(subscription, count = Infinity) {
    const items = [];
    while (items.length < count) {
      const { done, value } = await subscription.next();
      if (done) break;
      items.push(value.type === "message" ? value.text : value.description);
    }
    return items;
  },

  /** Returns the properties of the error that `action` throws. */
  async failure(action) {
    try {
      await action();
    } catch (error) {
      return { ...error, name: error.name, message: error.message };
    }
    throw new Error(`it did not fail: ${action}`);
  },
});
