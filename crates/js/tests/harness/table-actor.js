// The actor of the JavaScript column in the table of scenarios. `xtask/table/actors.py` describes its arguments
// and its orders.

import { createInterface } from "node:readline";
import { LeaveError, PeerChannelError, join } from "peerchannel";

const [resolver, leaveTimeout, setting, value] = process.argv.slice(2);
const settings = setting && { settings: { [setting]: JSON.parse(value) } };
const mesh = await join("table", { open: true, resolver, ...settings });
const channel = mesh.channel("c");

const orders = {
  async online() {
    await mesh.waitMembers();
  },
  async publish(count, size, kind) {
    const calls = Array.from({ length: Number(count) }, (_, number) => {
      const key = kind === "keyed" && number % 2 ? "k" : undefined;
      return channel.publish(String(number).padEnd(Number(size)), { key });
    });
    // The Worker starts calls in their order.
    const started = mesh.status().then(() => console.log("started"));
    await Promise.all(calls).finally(() => started);
  },
  async schedule(due) {
    await channel.publish("later", { due: new Date(Number(due)) });
  },
  async find(name, timeout) {
    return (await mesh.member(name, { timeout: Number(timeout) })).nodeId;
  },
  async read(start, number, cursor) {
    const origin = {
      last: { history: Number(number) },
      time: { since: new Date(Number(number)) },
      latest: { latest: true },
    }[start];
    const from = cursor === "-" ? null : cursor;
    const history = channel.subscribe({ ...origin, from, untilCaughtUp: true });
    const texts = await Array.fromAsync(history.messages(), ({ text }) => text);
    return [...texts, history.cursor].join(" ");
  },
  leave: () => mesh.leave({ timeout: Number(leaveTimeout) }),
  exit: () => process.exit(),
};

for await (const line of createInterface(process.stdin)) {
  const [order, ...words] = line.split(" ");
  try {
    console.log((await orders[order](...words)) ?? "ok");
  } catch (error) {
    if (!(error instanceof PeerChannelError)) throw error;
    console.log(error instanceof LeaveError ? `lost ${error.uncommitted}` : `error ${error.code}`);
  }
}
