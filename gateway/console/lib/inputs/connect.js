// The kind of input whose driver talks to equipment over TCP or a serial port.

import { get } from "../api.js";
import { fill, h, uniqueId } from "../dom.js";
import { checkbox, field, fields, input, select, urlInput } from "../form.js";
import { errorText } from "../ui.js";

/** @type {Record<string, string>} The gateway's defaults, which an address leaves out. */
const SERIAL_DEFAULTS = { parity: "none", dataBits: "8", stopBits: "1", rs485: "false" };

/** @type {[string, string][]} */
const LINKS = [["tcp", "Network (TCP)"], ["serial", "Serial port"], ["opcua", "OPC UA server"]];

/** @param {string | undefined} current */
function serialPortField(current) {
  const options = h("datalist", { id: uniqueId() });
  const control = input("serialPort", current, { required: true, list: options.id, placeholder: "/dev/ttyUSB0" });
  const hint = h("span");

  /** @param {{ports: {path: string, device: string, input?: string}[]}} response */
  function offer({ ports }) {
    fill(options, ports.map(({ path, device, input }) =>
      h("option", { value: path }, input ? `${device}, used by ${input}` : device)));
    fill(hint, ports.length > 0
      ? "Choose one of the gateway's ports, or enter a path."
      : "The gateway sees no serial port. Plug in the adapter, and allow the service to use it.");
  }

  get("/tidegate/v1/serial-ports").then(offer, (error) => fill(hint, errorText(error)));
  return [field("Serial port", control, hint), options];
}

/**
 * Reads the settings of a serial address as the gateway does: in any letter case, and with spaces around them.
 * @param {string} query
 */
function lineSettings(query = "") {
  const given = new URLSearchParams(query.toLowerCase().replace(/\s|\+|%20/g, ""));
  const names = ["baud", ...Object.keys(SERIAL_DEFAULTS)];
  return Object.fromEntries(names.map((name) => [name, given.get(name.toLowerCase()) ?? SERIAL_DEFAULTS[name]]));
}

/** @param {{connect?: string}} current */
function controls({ connect = "" }) {
  const [, host, port = "502"] = /^tcp:\/\/(.*):(\d+)/i.exec(connect.trim()) ?? [];
  const [, path, query] = /^serial:\/\/([^?]*)\??(.*)/i.exec(connect.trim()) ?? [];
  const [endpoint] = /^opc\.tcp:.*/i.exec(connect.trim()) ?? [];
  const line = lineSettings(query);
  const whole = { type: "number", min: 1, required: true };
  return [
    field("Connection", select("link", LINKS, path ? "serial" : endpoint ? "opcua" : "tcp")),
    h("fieldset", { name: "opcua" }, field("Server address",
      urlInput("endpoint", endpoint, { required: true, placeholder: "opc.tcp://192.168.1.40:4840" }))),
    h("fieldset", { name: "tcp" }, fields(
      field("Host", input("tcpHost", host, { required: true, placeholder: "192.168.1.20" })),
      field("Port", input("tcpPort", port, { ...whole, max: 65535 })))),
    h("fieldset", { name: "serial", class: "stack" },
      serialPortField(path),
      h("div", { class: "fields even" },
        field("Baud rate", input("baud", line.baud, whole), "Often 9600 for Modbus, and 115200 for P1."),
        field("Parity", select("parity", ["none", "even", "odd"], line.parity)),
        field("Data bits", select("dataBits", ["8", "7", "6", "5"], line.dataBits)),
        field("Stop bits", select("stopBits", ["1", "2"], line.stopBits))),
      checkbox("rs485", "Use the kernel's RS-485 mode (not for USB adapters)", line.rs485 === "true")),
  ];
}

/** @param {Record<string, any>} values */
function read(values) {
  if (values.link === "opcua") {
    const endpoint = values.endpoint.trim();
    return endpoint.includes("://") ? endpoint : `opc.tcp://${endpoint}`;
  }
  if (values.link === "tcp") {
    const host = values.tcpHost.trim();
    const isBareIpv6 = /^[^[]*:.*:/.test(host);
    return `tcp://${isBareIpv6 ? `[${host}]` : host}:${values.tcpPort}`;
  }
  const changed = Object.keys(SERIAL_DEFAULTS).filter((name) => String(values[name]) !== SERIAL_DEFAULTS[name]);
  const query = new URLSearchParams(["baud", ...changed].map((name) => [name, values[name]]));
  return `serial://${values.serialPort.trim()}?${query}`;
}

/** @type {import("../inputs.js").InputKind} */
export const CONNECT = {
  title: "Equipment",
  choice: "Equipment: Modbus, OPC UA, SunSpec, P1 or your own driver",
  needsOperator: true,
  isWithoutTopic: true,
  isWithoutDecoder: true,
  describe: ({ connect }) => connect,
  controls,
  update({ link }, _, group) {
    for (const part of group.querySelectorAll("fieldset")) part.hidden = part.disabled = part.name !== link;
  },
  read,
};
