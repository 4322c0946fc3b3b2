// Chromium, with the gateway's local CA in its certificate database.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import https from "node:https";
import os from "node:os";
import path from "node:path";
import { test } from "node:test";

import { TIMEOUT_MS } from "./gateway.js";
import { PASSWORD, actionsOn, launchBrowser, startGateway } from "./harness.js";

const CONFIG = `
network = { tls = true, tls_names = ["energy"] }
http.https_addr = "127.0.0.1:0"
mqtt.mqtts_addr = "off"`;
const OTHER_HOSTS = ["DNS:bank.example", "DNS:shop.energy", "IP:127.0.0.2"];

const hostOf = (altName) => altName.split(":")[1];

async function openBrowserTrusting(t, ca) {
  const home = fs.mkdtempSync(path.join(os.tmpdir(), "tidegate-browser-"));
  const database = path.join(home, ".pki/nssdb");
  fs.mkdirSync(database, { recursive: true });
  execFileSync("certutil", ["-d", `sql:${database}`, "-A", "-a", "-t", "C,,", "-n", "tidegate"], { input: ca });
  const localNames = ["energy", ...OTHER_HOSTS.map(hostOf)];
  // The full browser, so that certificates are verified as they are for users.
  const browser = await launchBrowser({ env: { HOME: home }, localNames, program: "chromium" });
  t.after(async () => {
    await browser.close();
    fs.rmSync(home, { recursive: true, maxRetries: 5 });
  });
  const context = await browser.newContext();
  context.setDefaultTimeout(TIMEOUT_MS);
  return context;
}

/** Serves a certificate that is signed with the CA's key, and returns the URL. */
async function serveAs(t, gateway, altName) {
  const command = "req -x509 -CA data/keys/ca.key -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - " +
    `-subj /O=test -addext basicConstraints=CA:FALSE -addext subjectAltName=${altName}`;
  const pem = execFileSync("openssl", command.split(" "), { cwd: gateway.directory, stdio: "pipe" });
  const server = https.createServer({ cert: pem, key: pem }, (request, response) => response.end("ok"));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `https://${hostOf(altName)}:${server.address().port}/`;
}

test("Chromium trusts the local CA for the gateway, and for no other host", async (t) => {
  const gateway = await startGateway(t, CONFIG);
  const ca = gateway.run("ca").stdout;
  const context = await openBrowserTrusting(t, ca);
  const page = await context.newPage();
  const { follow, see } = actionsOn(page);
  assert.ok((await page.goto(`https://${gateway.addresses.https}/health/ready`)).ok());

  await page.goto(`https://${gateway.addresses.https.replace("127.0.0.1", "energy")}/console/#/settings`);
  await page.getByLabel("User").fill("admin");
  await page.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
  await see(new X509Certificate(ca).fingerprint256);
  const [download] = await Promise.all([page.waitForEvent("download"), follow("Download the CA certificate")]);
  assert.equal(fs.readFileSync(await download.path(), "utf8"), ca);

  // This shows that only the names make Chromium refuse the certificates below.
  assert.ok((await page.goto(await serveAs(t, gateway, "DNS:energy"))).ok());
  for (const altName of OTHER_HOSTS) {
    // A new page, because an error page that is still loading would interrupt the navigation.
    const other = await context.newPage();
    await assert.rejects(other.goto(await serveAs(t, gateway, altName)), /ERR_CERT_(INVALID|NAME_CONSTRAINT)/, altName);
  }
});
