// MQTT listeners that a test can partition, and three client libraries behind one interface.

import { execFile, spawn, spawnSync } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import mqtt from "mqtt";
import { Command, MESH } from "./command.js";
import { TIMEOUT_MS, temporaryFolder } from "./support.js";

// Debian installs paho-mqtt only for its own Python.
const PYTHON = ["/usr/bin/python3", "python3"].find(
  (python) => spawnSync(python, ["-c", "import paho.mqtt"]).status === 0,
);
const PAHO = join(import.meta.dirname, "paho_client.py");

/** A reason for `test` to skip. */
export const NEEDS_MQTT_CLIENTS =
  (!PYTHON || spawnSync("mosquitto_pub").error) && "needs mosquitto-clients and paho-mqtt";

const run = (program, args) => promisify(execFile)(program, args, { timeout: TIMEOUT_MS });

/** Passes each line of a program to `onMessage`, and returns a function that stops it. */
function readLines(program, args, onMessage) {
  const child = spawn(program, args, { stdio: ["ignore", "pipe", "ignore"] });
  const closed = once(child, "close");
  createInterface(child.stdout).on("line", onMessage);
  return () => (child.kill(), closed);
}

/**
 * Each client publishes with QoS 1 until all is acknowledged, and subscribes to `test/#` with a persistent session.
 * `subscribe` returns a function that disconnects.
 */
export const MQTT_CLIENTS = {
  mosquitto: {
    async publish({ port }, payloads) {
      const options = ["-h", "127.0.0.1", "-p", port, "-q", "1", "-t", "test/mosquitto", "-m"];
      for (const payload of payloads) await run("mosquitto_pub", [...options, payload]);
    },
    subscribe({ port }, onMessage) {
      const options = ["-h", "127.0.0.1", "-p", port, "-q", "1", "-t", "test/#", "-c", "-i", "m"];
      return readLines("mosquitto_sub", options, onMessage);
    },
  },
  paho: {
    publish: ({ port }, payloads) => run(PYTHON, [PAHO, port, "", ...payloads]),
    subscribe: ({ port }, onMessage) => readLines(PYTHON, [PAHO, port, "paho"], onMessage),
  },
  "MQTT.js": {
    async publish({ webSocket }, payloads) {
      const client = await mqtt.connectAsync(webSocket, { protocolVersion: 5, reconnectPeriod: 0 });
      await Promise.all(payloads.map((it) => client.publishAsync("test/js", it, { qos: 1 })));
      await client.endAsync();
    },
    subscribe({ webSocket }, onMessage) {
      const session = { clientId: "js", clean: false, properties: { sessionExpiryInterval: 3600 } };
      const client = mqtt.connect(webSocket, {
        protocolVersion: 5,
        reconnectPeriod: 0,
        ...session,
      });
      client.on("message", (_, payload) => onMessage(String(payload))).on("error", () => {});
      client.subscribe("test/#", { qos: 1 });
      return () => client.endAsync(true);
    },
  },
};

/**
 * Returns sites whose listeners reach each other only through a UDP relay, and have stores. The relay drops the
 * packets of a site while its `isIsolated` is set.
 */
export async function createSites(t, count) {
  const sites = await Promise.all(Array.from({ length: count }, () => createSite(t)));
  for (const to of sites) {
    to.seeds = sites.filter((site) => site !== to).map((site) => site.address);
    to.relay.on("message", (packet, { port }) => {
      const from = sites.find((site) => site.udpPort === port);
      if (!from || !to.udpPort || from.isIsolated || to.isIsolated) return;
      from.relay.send(packet, to.udpPort, "127.0.0.1");
    });
  }
  return sites;
}

async function createSite(t) {
  const relay = createSocket("udp4");
  await once(relay.bind(0, "127.0.0.1"), "listening");
  const site = {
    relay,
    address: `127.0.0.1:${relay.address().port}`,
    isIsolated: false,
    /** Starts the listener, or starts it again with its store. */
    async start() {
      const resolver = site.seeds.length > 0 ? `static:${site.seeds.join(",")}` : "none";
      const endpoints = ["--mqtt-listen", "127.0.0.1:0", "--mqtt-listen", "ws://127.0.0.1:0"];
      const probe = createSocket("udp4");
      await once(probe.bind(0, "127.0.0.1"), "listening");
      site.udpPort = probe.address().port;
      await once(probe.close(), "close");
      site.command = new Command(
        t,
        ...[
          "mqtt",
          MESH,
          "--open",
          "--json",
          "--store",
          store,
          "--resolver",
          resolver,
          ...endpoints,
        ],
        ...["--listen", `127.0.0.1:${site.udpPort}`, "--advertise", site.address, "--no-relay"],
      );
      const [tcp, webSocket] = (await site.command.event({ event: "mqtt_listening" })).endpoints;
      Object.assign(site, { port: new URL(tcp).port, webSocket });
    },
  };
  t.after(async () => {
    await site.command?.kill();
    site.isIsolated = true;
    relay.close();
  });
  const store = join(temporaryFolder(t), "store");
  return site;
}
