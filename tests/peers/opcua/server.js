// A node-opcua server on loopback. server.py describes its options and output. With `--changing`, each variable in the
// folder Many rises by 1 ten times a second.

const { createHash } = require("node:crypto");
const { readFileSync, readdirSync } = require("node:fs");
const { parseArgs } = require("node:util");

const ua = require("node-opcua");

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    port: { type: "string", default: "0" },
    trusted: { type: "string" },
    lifetime: { type: "string", default: "3600000" },
    reorder: { type: "boolean" },
    many: { type: "string", default: "0" },
    changing: { type: "boolean" },
  },
});

const { Good, BadCertificateUntrusted, BadSensorFailure } = ua.StatusCodes;
const LONG_AGO = new Date("2020-01-02T03:04:05Z");
const SCALARS = {
  Boolean: true,
  SByte: -128,
  Byte: 255,
  Int16: -32768,
  UInt16: 65535,
  Int32: -(2 ** 31),
  UInt32: 2 ** 32 - 1,
  Int64: [0x80000000, 0],
  UInt64: [0xffffffff, 0xffffffff],
  Float: 21.3,
  Double: -0.125,
  String: "Größe",
  DateTime: LONG_AGO,
  Guid: "01234567-89ab-cdef-0123-456789abcdef",
  ByteString: Buffer.from([1, 255]),
  XmlElement: "<a/>",
  NodeId: ua.coerceNodeId(85),
  ExpandedNodeId: ua.coerceExpandedNodeId("i=86"),
  StatusCode: BadSensorFailure,
  QualifiedName: ua.coerceQualifiedName("name"),
  LocalizedText: ua.coerceLocalizedText({ text: "text", locale: "en" }),
};

/** Reads the directory for each client, so that a test need not wait for a file watcher. */
class TrustedDirectory extends ua.OPCUACertificateManager {
  async checkCertificate(chain) {
    if (!options.trusted) return Good;
    const certificate = Buffer.concat([chain].flat());
    const matches = (name) => readFileSync(`${options.trusted}/${name}`).equals(certificate);
    return readdirSync(options.trusted).some(matches) ? Good : BadCertificateUntrusted;
  }
}

function addFolder(namespace, name) {
  return namespace.addFolder(namespace.addressSpace.rootFolder.objects, { nodeId: `s=${name}`, browseName: name });
}

function addVariable(folder, name, dataType, value, status = Good) {
  const isArray = name.endsWith("Array");
  const access = name === "Pressure" ? "CurrentRead" : "CurrentRead | CurrentWrite";
  const node = folder.namespace.addVariable({
    organizedBy: folder,
    nodeId: `s=${folder.nodeId.value}.${name}`,
    browseName: name,
    dataType: ua.coerceNodeId(ua.DataType[dataType]),
    valueRank: isArray ? 1 : -1,
    accessLevel: access,
    userAccessLevel: access,
    minimumSamplingInterval: 0,
  });
  node.setValueFromSource({ dataType, arrayType: isArray ? "Array" : "Scalar", value }, status, LONG_AGO);
  return node;
}

function addHydraulics(namespace) {
  const folder = addFolder(namespace, "Hydraulics");
  namespace.addVariable({
    propertyOf: addVariable(folder, "Pressure", "Double", 181.5),
    browseName: { name: "EngineeringUnits", namespaceIndex: 0 },
    dataType: "EUInformation",
    value: { dataType: "ExtensionObject", value: ua.standardUnits.bar },
  });
  addVariable(folder, "Target", "Float", 180);
  const cycles = addVariable(folder, "Cycles", "UInt32", 0);
  let count = 0;
  setInterval(() => {
    count += 1;
    cycles.setValueFromSource({ dataType: "UInt32", value: count }, Good, new Date(Math.floor(Date.now() / 500) * 500));
  }, 500);
}

function addMany(namespace) {
  const folder = addFolder(namespace, "Many");
  const length = Number(options.many);
  const nodes = Array.from({ length }, (_, number) => addVariable(folder, `v${number}`, "Double", number));
  if (!options.changing) return;
  let count = 0;
  setInterval(() => {
    count += 1;
    nodes.forEach((node, number) => node.setValueFromSource({ dataType: "Double", value: count + number / 8 }));
  }, 100);
}

function addNodes(space) {
  if (options.reorder) {
    addVariable(addFolder(space.registerNamespace("urn:tidegate:other"), "Hydraulics"), "Target", "Float", -1);
  }
  const namespace = space.registerNamespace("urn:tidegate:test");
  const types = addFolder(namespace, "Types");
  for (const [kind, value] of Object.entries(SCALARS)) addVariable(types, kind, kind, value);
  addVariable(types, "Array", "Int16", [1, -2, 3]);
  const longArray = addVariable(types, "LongArray", "Double", new Float64Array(10000).fill(0.5));
  const empty = namespace.addVariable({ organizedBy: types, browseName: "Empty", dataType: "Range" });
  for (const [componentOf, browseName] of [[longArray, "Element"], [empty, "Field"]]) {
    namespace.addVariable({ componentOf, browseName, dataType: "Double", value: { dataType: "Double", value: 0.5 } });
  }
  addVariable(types, "Structure", "ExtensionObject", new ua.Range({ low: 0, high: 1 }));
  addVariable(types, "Broken", "Double", 1, BadSensorFailure);
  addMany(namespace);
  addHydraulics(namespace);
}

function closeWithChannel(engine, session) {
  session.channel.once("abort", () => {
    if (session.status === "active") engine.closeSession(session.authenticationToken, true, "Forcing");
  });
}

async function serve(directory) {
  // Telegraf does not split its requests.
  const operationLimits = options.changing ? {} : { maxNodesPerRead: 90, maxMonitoredItemsPerCall: 70 };
  const server = new ua.OPCUAServer({
    host: "127.0.0.1",
    hostname: "127.0.0.1",
    port: Number(options.port),
    registerServerMethod: ua.RegisterServerMethod.HIDDEN,
    serverInfo: { applicationUri: "urn:tidegate:test:server" },
    serverCertificateManager: new TrustedDirectory({ rootFolder: directory }),
    userCertificateManager: new ua.OPCUACertificateManager({ rootFolder: directory }),
    securityPolicies: ["None", "Basic256Sha256", "Aes128_Sha256_RsaOaep", "Aes256_Sha256_RsaPss"].map(
      (name) => ua.SecurityPolicy[name],
    ),
    defaultSecureTokenLifetime: Number(options.lifetime),
    userManager: { isValidUser: (user, password) => user === "gateway" && password === "open sesame" },
    maxConnectionsPerEndpoint: 50,
    serverCapabilities: { maxSessions: 50, minSupportedSampleRate: 0, operationLimits },
  });
  // An abandoned subscription would burden the next round of the benchmark.
  if (options.changing) server.on("session_activated", (session) => closeWithChannel(server.engine, session));
  await server.initialize();
  addNodes(server.engine.addressSpace);
  await server.start();
  console.log("ready", server.endpoints[0].port, createHash("sha256").update(server.getCertificate()).digest("hex"));
}

serve(positionals[0]);
