// MQTT clients that play the devices of a greenhouse, and the inputs that read them.

import { eventually } from "./gateway.js";

/** As the workbench proposes them. */
const INPUTS = {
  tasmota: ["tele/+/SENSOR", "tasmota"],
  shelly: ["+/events/rpc", "shelly"],
  zigbee: ["zigbee2mqtt/#", "zigbee2mqtt"],
  esphome: ["+/switch/+/state", "esphome"],
};

/** A client that records what it receives. Unless `isHung` is set, it publishes the messages that `answer` returns. */
export async function playDevice(gateway, filter, answer = () => []) {
  const client = await gateway.mqtt();
  const send = (topic, body) =>
    client.publishAsync(topic, typeof body === "string" ? body : JSON.stringify(body), { qos: 1 });
  const device = { received: [], isHung: false, send };
  client.on("message", (topic, payload) => {
    device.received.push(`${topic} ${payload}`);
    if (device.isHung) return;
    // The connection breaks when the test ends.
    for (const message of answer(String(payload), topic)) send(...message).catch(() => {});
  });
  await client.subscribeAsync(filter, { qos: 1 });
  return device;
}

function shellyStatus(output) {
  const params = { ts: Date.now() / 1000, "switch:0": { id: 0, output } };
  return ["lights/events/rpc", { src: "lights", dst: "lights/events", method: "NotifyStatus", params }];
}

export async function startGreenhouse(gateway) {
  for (const [name, [topic, family]] of Object.entries(INPUTS)) {
    const decoder = { plugin: "json", settings: { family } };
    await gateway.api("PUT", `/tidegate/v1/inputs/${name}`, { topic, decoder });
  }
  const fan = await playDevice(gateway, "cmnd/fan/+", (payload, topic) =>
    (topic.endsWith("/POWER") ? [["stat/fan/RESULT", { POWER: payload }]] : []));
  const lights = await playDevice(gateway, "lights/rpc", (payload) => {
    const { id, src, params } = JSON.parse(payload);
    return [[`${src}/rpc`, { id, src: "lights", dst: src, result: { was_on: !params.on } }], shellyStatus(params.on)];
  });
  const zigbee = await playDevice(gateway, "zigbee2mqtt/+/set", (payload, topic) => [[topic.slice(0, -4), payload]]);
  const pump = await playDevice(gateway, "pump/switch/relay/command", (state) => [["pump/switch/relay/state", state]]);
  const report = (name, values) => zigbee.send(`zigbee2mqtt/${name}`, values);

  await fan.send("tele/fan/SENSOR", { ENERGY: { Power: 0 } });
  await lights.send(...shellyStatus(false));
  await pump.send("pump/switch/relay/state", "OFF");
  await report("inside", { temperature: 24.5, humidity: 61, battery: 97 });
  await report("outside", { temperature: 18, battery: 80 });
  await report("lamp", { state: "OFF", brightness: 10, effect: "steady" });
  await report("knob", { action: "hold", battery: 70 });
  await eventually("all devices exist", async () =>
    (await gateway.api("GET", "/tidegate/v1/devices?pageSize=10")).devices.length === 7);
  return { fan, lights, zigbee, pump, report };
}
