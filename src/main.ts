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
} else {
  const argv = process.argv.slice(2);
  const service = (await import("./services/table.ts")).findService(argv);
  const flushed = (await import("./cli/flush.ts")).trackOutput();
  process.exitCode = await (service
    ? (await import("./services/run.ts")).runService(service)
    : (await import("./program.ts")).runProgram(argv));
  await flushed();
  // Sockets that remain after a timeout must not keep the process alive.
  process.exit();
}
