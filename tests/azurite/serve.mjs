// Installs Azurite once, and runs it on the loopback interface until standard input ends.
// When the container `backups` exists, it prints the variables that lead there, as one line of JSON.

import { execFileSync, spawn } from "node:child_process";
import { createHash, createHmac, randomBytes } from "node:crypto";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";

const ACCOUNT = "everspan";
const KEY = randomBytes(32);

function install() {
  const own = (name) => new URL(name, import.meta.url);
  const version = createHash("sha256").update(fs.readFileSync(own("package-lock.json"))).digest("hex");
  const builds = process.env.EVERSPAN_HELLO_BUILD || path.join(os.tmpdir(), "everspan-hello");
  const folder = path.join(builds, `azurite-${version.slice(0, 8)}`);
  if (fs.existsSync(folder)) return folder;
  fs.mkdirSync(builds, { recursive: true });
  const cwd = fs.mkdtempSync(`${folder}-`);
  try {
    for (const name of ["package.json", "package-lock.json"]) fs.copyFileSync(own(name), path.join(cwd, name));
    execFileSync("npm", ["ci", "--ignore-scripts", "--no-audit", "--no-fund"], { cwd });
    // Another test may have been faster.
    if (!fs.existsSync(folder)) fs.renameSync(cwd, folder);
  } finally {
    fs.rmSync(cwd, { recursive: true, force: true });
  }
  return folder;
}

async function createContainer(endpoint) {
  const headers = { "x-ms-date": new Date().toUTCString(), "x-ms-version": "2023-11-03" };
  const lines = Object.entries(headers).map(([name, value]) => `${name}:${value}\n`);
  const text = `PUT${"\n".repeat(12)}${lines.join("")}/${ACCOUNT}/${ACCOUNT}/backups\nrestype:container`;
  headers.authorization = `SharedKey ${ACCOUNT}:${createHmac("sha256", KEY).update(text).digest("base64")}`;
  const reply = await fetch(`${endpoint}/backups?restype=container`, { method: "PUT", headers });
  if (!reply.ok) throw new Error(await reply.text());
}

const flags = "--blobHost 127.0.0.1 --blobPort 0 --disableTelemetry --inMemoryPersistence --silent";
const server = spawn(process.execPath, ["node_modules/azurite/dist/src/blob/main.js", ...flags.split(" ")], {
  cwd: install(),
  env: { AZURITE_ACCOUNTS: `${ACCOUNT}:${KEY.toString("base64")}` },
  stdio: ["ignore", "pipe", "inherit"],
});
server.on("exit", () => process.exit(1));
process.on("exit", () => server.kill("SIGKILL"));
process.stdin.on("end", () => process.exit(0)).resume();

for await (const line of createInterface(server.stdout)) {
  const address = line.match(/listens on (http:\S+)/)?.[1];
  if (!address) continue;
  const variables = {
    AZURE_STORAGE_ENDPOINT: `${address}/${ACCOUNT}`,
    AZURE_STORAGE_ACCOUNT_NAME: ACCOUNT,
    AZURE_STORAGE_ACCOUNT_KEY: KEY.toString("base64"),
  };
  await createContainer(variables.AZURE_STORAGE_ENDPOINT);
  console.log(JSON.stringify(variables));
}
