// Starts a real gateway, and the MQTT clients and HTTP endpoints around it. All of them stop when the test ends.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { createRequire } from "node:module";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { gunzipSync } from "node:zlib";

export const PASSWORD = "correct horse battery";
export const TIMEOUT_MS = Number(process.env.CONSOLE_TIMEOUT_MS ?? 60_000);
/** The configuration that lets outputs and inputs connect to a test's own servers. */
export const ALLOW_LOOPBACK = '[push]\nallowed_networks = ["127.0.0.1"]';

export function requiredVariable(name) {
  assert.ok(process.env[name], `${name} is not set; see tests/console/harness.js`);
  return process.env[name];
}

export const require = createRequire(path.resolve(requiredVariable("TIDEGATE_NODE_MODULES"), "../index.js"));

/** Polls until `check` returns a truthy value, and returns it. */
export async function eventually(what, check) {
  for (const deadline = Date.now() + TIMEOUT_MS; Date.now() < deadline; await sleep(50)) {
    const result = await check();
    if (result) return result;
  }
  assert.fail(`timed out waiting until ${what}`);
}

/** Saves a debug build from compiling the JavaScript engine again. */
function seedPluginCache(directory) {
  const shared = process.env.TIDEGATE_COMPILED_PLUGINS;
  if (!shared) return;
  fs.mkdirSync(directory, { recursive: true, mode: 0o700 });
  for (const name of fs.readdirSync(shared)) fs.copyFileSync(path.join(shared, name), path.join(directory, name));
}

class Gateway {
  addresses = { http: "127.0.0.1:0", mqtt: "127.0.0.1:0" };

  constructor(t, config) {
    this.t = t;
    this.directory = fs.mkdtempSync(path.join(os.tmpdir(), "tidegate-console-"));
    fs.writeFileSync(path.join(this.directory, "config.toml"), config);
    seedPluginCache(path.join(this.directory, "data/plugin-cache"));
  }

  get url() {
    return `http://${this.addresses.http}`;
  }

  /** Starts the process. A restart uses the same ports. */
  async start() {
    const ready = path.join(this.directory, "ready.json");
    fs.rmSync(ready, { force: true });
    const { http, mqtt } = this.addresses;
    const files = ["--config", "config.toml", "--data", "data", "--ready-file", ready];
    const options = ["--http", http, "--mqtt", mqtt, ...files];
    this.process = spawn(path.resolve(requiredVariable("TEST_BINARY")), ["serve", ...options], {
      cwd: this.directory,
      env: { TIDEGATE_ADMIN_PASSWORD: PASSWORD, TIDEGATE_FAULT_CHEAP_HASHES: "1", TZ: "UTC" },
      stdio: ["ignore", "ignore", "pipe"],
    });
    this.log = "";
    this.process.stderr.on("data", (text) => (this.log += text));
    await eventually("the gateway is ready", () => {
      assert.equal(this.process.exitCode, null, this.log);
      return fs.existsSync(ready);
    });
    this.addresses = JSON.parse(fs.readFileSync(ready));
  }

  async kill() {
    if (this.process.kill("SIGKILL")) await once(this.process, "exit");
  }

  /** Sends a request as the administrator, expects success, and returns the JSON. Strings and bytes are sent raw. */
  async api(method, target, body, headers) {
    const isRaw = body === undefined || typeof body === "string" || body instanceof Uint8Array;
    const response = await fetch(this.url + target, {
      method,
      body: isRaw ? body : JSON.stringify(body),
      headers: {
        Authorization: `Basic ${btoa(`admin:${PASSWORD}`)}`,
        Accept: "application/json",
        "Content-Type": "application/json",
        ...headers,
      },
    });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${target}: ${response.status} ${text}`);
    return text === "" ? null : JSON.parse(text);
  }

  /** Runs a command of `tidegate` as the administrator. Returns its `status`, `stdout` and `stderr`. */
  run(...args) {
    const env = { TIDEGATE_URL: this.url, TIDEGATE_USER: "edge/admin", TIDEGATE_PASSWORD: PASSWORD };
    const options = { cwd: this.directory, env, encoding: "utf8", timeout: TIMEOUT_MS };
    return spawnSync(path.resolve(requiredVariable("TEST_BINARY")), args, options);
  }

  /** `roles` are named without `ROLE_`. */
  addUser(userName, roles) {
    const user = { userName, password: PASSWORD, roles: roles.map((role) => `ROLE_${role}`) };
    return this.api("POST", "/user/edge/users", user);
  }

  /** Connects an MQTT.js client as the administrator. */
  async mqtt(options) {
    const defaults = { username: "admin", password: PASSWORD, reconnectPeriod: 0 };
    const client = await require("mqtt").connectAsync(`mqtt://${this.addresses.mqtt}`, { ...defaults, ...options });
    // The connection breaks when a test kills the gateway.
    client.on("error", () => {});
    this.t.after(() => client.end(true));
    return client;
  }
}

/** `config` is TOML. */
export async function startGateway(t, config = "") {
  const gateway = new Gateway(t, config);
  t.after(async () => {
    await gateway.kill();
    fs.rmSync(gateway.directory, { recursive: true });
  });
  await gateway.start();
  return gateway;
}

/** An HTTP server that records the bodies and paths of requests. Set `status` and `answer` to change its response. */
export async function startEndpoint(t) {
  const endpoint = { bodies: [], paths: [], status: 200, answer: "" };
  const server = http.createServer(async (request, response) => {
    const chunks = await request.toArray().catch(() => []);
    const body = Buffer.concat(chunks);
    const isCompressed = request.headers["content-encoding"] === "gzip" && body.length > 0;
    endpoint.bodies.push((isCompressed ? gunzipSync(body) : body).toString());
    endpoint.paths.push(request.url);
    response.writeHead(endpoint.status).end(endpoint.answer);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return Object.assign(endpoint, { url: `http://127.0.0.1:${server.address().port}` });
}
