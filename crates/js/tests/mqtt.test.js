// `peerchannel mqtt` with Mosquitto's clients, paho-mqtt and MQTT.js. These tests do not use the npm package.

import assert from "node:assert/strict";
import { MQTT_CLIENTS, NEEDS_MQTT_CLIENTS, createSites } from "./harness/mqtt.js";
import { eventually, numbered, test } from "./harness/support.js";

/** One subscriber and one publisher of each library, and what they have received and had acknowledged. */
function createClients(t) {
  const libraries = Object.entries(MQTT_CLIENTS);
  const received = libraries.map(() => new Set());
  const acknowledged = [];
  let subscribers = [];
  const clients = {
    async disconnect() {
      await Promise.all(subscribers.splice(0).map((stop) => stop()));
    },
    /** Connects the subscribers, and waits until each gets a message. */
    async subscribeAt(site, label) {
      await clients.disconnect();
      subscribers = libraries.map(([, it], index) =>
        it.subscribe(site, (payload) => received[index].add(payload)),
      );
      await eventually(async () => {
        await MQTT_CLIENTS["MQTT.js"].publish(site, [label]);
        assert.ok(received.every((payloads) => payloads.has(label)));
      });
    },
    async publishAt(site, label) {
      const publish = async ([name, library]) => {
        const payloads = numbered(`${label} ${name} `, 10);
        await library.publish(site, payloads);
        acknowledged.push(...payloads);
      };
      await Promise.all(libraries.map(publish));
    },
    haveEverything: () =>
      eventually(() => {
        const missing = received.map((payloads) => acknowledged.filter((it) => !payloads.has(it)));
        assert.deepEqual(missing, [[], [], []]);
      }),
  };
  t.after(clients.disconnect);
  return clients;
}

test(
  "a lone listener loses no acknowledged MQTT message when it is killed",
  async (t) => {
    const [[site], clients] = [await createSites(t, 1), createClients(t)];
    await site.start();
    await clients.subscribeAt(site, "first");
    await clients.publishAt(site, "live");
    await clients.haveEverything();
    await clients.disconnect();
    await clients.publishAt(site, "queued");
    await site.command.kill();
    await site.start();
    await clients.subscribeAt(site, "restarted");
    await clients.haveEverything();
  },
  NEEDS_MQTT_CLIENTS,
);

test(
  "three listeners lose no acknowledged MQTT message in a partition and a kill",
  async (t) => {
    const [[home, remote, doomed], clients] = [await createSites(t, 3), createClients(t)];
    for (const site of [home, remote, doomed]) await site.start();
    await clients.subscribeAt(doomed, "first");
    for (const [label, site] of Object.entries({ home, remote, doomed })) {
      await clients.publishAt(site, label);
    }
    await clients.haveEverything();

    remote.isIsolated = true;
    const isolated = clients.publishAt(remote, "isolated");
    await clients.disconnect();
    await clients.publishAt(doomed, "queued");
    await doomed.command.kill();
    await Promise.all([isolated, clients.publishAt(home, "after the kill")]);
    await clients.subscribeAt(home, "moved");
    remote.isIsolated = false;
    await clients.haveEverything();
  },
  NEEDS_MQTT_CLIENTS,
);
