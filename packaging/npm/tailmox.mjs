#!/usr/bin/env node
// The command of the npm package: starts the executable for this machine, beside which lie those for the hosts.
import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { constants } from "node:os";
import { join } from "node:path";

const args = process.argv.slice(2);
// In the list of processes nobody reads the value of an --auth-key (src/cli/hide-secrets.ts).
process.title = "tailmox";

const isWindows = process.platform === "win32";
const system = `${isWindows ? "windows" : process.platform}-${process.arch}`;
const name = `tailmox-${system}${isWindows ? ".exe" : ""}`;
const file = join(import.meta.dirname, "../../dist/npm", name);

if (existsSync(file)) {
  // The terminal sends these to both, and tailmox decides what they mean.
  for (const signal of ["SIGINT", "SIGHUP"]) process.on(signal, () => undefined);
  const child = spawn(file, args, { stdio: "inherit" });
  process.on("SIGTERM", () => child.kill("SIGTERM"));
  child.on("error", (error) => stop(`${file} could not be started: ${error.message}`));
  child.on("exit", (code, signal) => {
    if (signal === "SIGILL" && process.arch === "x64")
      console.error(`tailmox stopped at an illegal instruction.
Likely: this CPU is older than x86-64-v2, which tailmox needs
Fix: in a VM, set the CPU type to host or x86-64-v2-AES; otherwise use a newer machine`);
    process.exitCode = code ?? 128 + constants.signals[signal];
  });
} else {
  stop(`This package was not built for ${system}: ${file} is missing.
Likely: it was packed on another platform, or installed with its scripts disabled
Fix: install tailmox from its repository on this machine: npm install -g git+URL`);
}

function stop(words) {
  console.error(words);
  process.exitCode = 4;
}
