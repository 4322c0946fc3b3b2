// Connects with MQTT.js, subscribes and publishes as a JSON file specifies, and reports what it receives.
const fs = require("node:fs");
const mqtt = require("mqtt");

const [url, password, port, specFile] = process.argv.slice(2);
const spec = JSON.parse(fs.readFileSync(specFile, "utf8"));
const say = (event, fields) => console.log(JSON.stringify({ event, ...fields }));
const withProperties = (properties) => (spec.version === 5 ? { properties } : {});

const address = spec.webSocket ? `${url.replace("http", "ws")}/mqtt` : `mqtt://${new URL(url).hostname}:${port}`;
const client = mqtt.connect(address, {
  clientId: spec.clientId,
  username: spec.user,
  password,
  protocolVersion: spec.version,
  clean: !spec.persistent,
  will: spec.will,
  // Reconnecting would hide that the broker has closed the connection.
  reconnectPeriod: 0,
  ...withProperties({ sessionExpiryInterval: spec.persistent ? 3600 : 0 }),
});

client.on("connect", async ({ sessionPresent }) => {
  say("connected", { sessionPresent });
  for (const [index, [filter, qos]] of (spec.subscribe ?? []).entries()) {
    const [granted] = await client.subscribeAsync(filter, {
      qos,
      ...withProperties({ subscriptionIdentifier: index + 1 }),
    });
    say("subscribed", { granted: granted.qos });
  }
  for (const { topic, payload, qos, retain } of spec.publish ?? []) {
    await client.publishAsync(topic, payload, {
      qos,
      retain,
      ...withProperties({ userProperties: { sender: spec.clientId } }),
    });
    say("published");
  }
});
client.on("message", (topic, payload, { qos, retain, properties }) => {
  const [subscriptionId, sender] = [properties?.subscriptionIdentifier, properties?.userProperties?.sender];
  say("message", { topic, payload: payload.toString(), qos, retain, subscriptionId, sender });
});
client.on("close", () => process.exit(1));
client.on("error", (error) => {
  throw error;
});
