import { hideSecrets } from "./cli/hide-secrets.ts";
import { VERSION } from "./version.ts";

hideSecrets();

// --version must be fast, so it loads nothing else.
if (process.argv.length === 3 && process.argv[2] === "--version") {
  console.log(`tailmox ${VERSION}`);
} else if (process.env.TAILMOX_ASKPASS_SOCKET !== undefined) {
  // ssh started this to ask for a password (src/host/askpass.ts).
  const { readSecret } = await import("./host/askpass.ts");
  console.log(await readSecret(process.env.TAILMOX_ASKPASS_SOCKET));
  process.exit();
} else if (process.argv[2] === "guard") {
  // systemd starts this hidden command (src/membership/rollback/arm.ts).
  const { runGuardCommand } = await import("./commands/guard.ts");
  process.exitCode = await runGuardCommand(process.argv.slice(3));
  process.exit();
} else if (process.argv[2] === "monitor" && process.argv[3] === "run") {
  // systemd starts the monitor too (src/health/monitor/install.ts). The other commands are not loaded, to save memory.
  const { runMonitor } = await import("./health/monitor/monitor.ts");
  await runMonitor(process.env);
} else {
  const { runProgram } = await import("./program.ts");
  const { trackOutput } = await import("./cli/flush.ts");
  const flushed = trackOutput();
  process.exitCode = await runProgram(process.argv.slice(2));
  await flushed();
  // Sockets that remain after a timeout must not keep the process alive.
  process.exit();
}
