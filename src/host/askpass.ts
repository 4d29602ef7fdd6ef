import { chmodSync, mkdirSync, rmSync } from "node:fs";
import { createConnection, createServer } from "node:net";
import { dirname } from "node:path";
import { ownProgram } from "./run.ts";

/** With this variable set to the path of a socket, tailmox acts as ssh's askpass program. */
export const ASKPASS_SOCKET = "TAILMOX_ASKPASS_SOCKET";

/**
 * Returns the environment with which ssh obtains a password. The password is in no environment, argument or file, and
 * is served on a socket that only root can open until this process ends. Returns undefined when tailmox runs from
 * source, because ssh cannot pass the script's path to an askpass program.
 */
export async function offerPassword(password: string): Promise<Readonly<Record<string, string>> | undefined> {
  const [file, ...script] = ownProgram();
  if (script.length > 0) return undefined;
  offered += 1;
  const path = `/run/tailmox/askpass-${process.pid}-${offered}.sock`;
  await serveSecret(path, password);
  return { SSH_ASKPASS: file, SSH_ASKPASS_REQUIRE: "force", [ASKPASS_SOCKET]: path };
}

/** Sends the secret to each client of a socket that only root can open. */
export async function serveSecret(path: string, secret: string): Promise<void> {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  rmSync(path, { force: true });
  const server = createServer((client) => {
    client.on("error", () => undefined);
    client.end(secret);
  });
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    server.listen(path, resolve);
  });
  chmodSync(path, 0o600);
  server.unref();
  process.once("exit", () => rmSync(path, { force: true }));
}

/** Reads the secret from the socket, or returns "" after 5 s. */
export function readSecret(path: string): Promise<string> {
  return new Promise((resolve) => {
    let received = "";
    const client = createConnection(path);
    client.setEncoding("utf8").setTimeout(5_000, () => client.destroy());
    client.on("data", (text) => {
      received += String(text);
    });
    client.on("error", () => undefined);
    client.on("close", () => resolve(received));
  });
}

let offered = 0;
