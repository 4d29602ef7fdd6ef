/** tailmox-actions.service runs the commands that the dashboard asks for. Its socket starts it, and it ends when it is idle. */

import { createServer } from "node:http";
import { clock } from "../host/clock.ts";
import { ownProgram } from "../host/run.ts";
import { spawn } from "../host/spawn.ts";
import { BROWSER_VARIABLE } from "../monitor/runs/protocol.ts";
import { openRuns } from "../monitor/runs/requests.ts";
import { checkLogin } from "../pve/login.ts";

const IDLE_MS = 60_000;
/** The owner may come back for a command's result. Afterwards, Proxmox's task log still has it. */
const KEEP_RESULT_MS = 3_600_000;

export async function serveActions(): Promise<void> {
  process.env[BROWSER_VARIABLE] = "1";
  const runs = openRuns({ checkLogin, start: (words) => spawn([...ownProgram(), ...words]) });
  let usedMs = clock.monotonic();
  createServer((request, response) => {
    usedMs = clock.monotonic();
    runs.handle(request, response);
    // systemd passes the socket as the first descriptor after the standard ones (sd_listen_fds(3)).
  }).listen({ fd: 3 });
  while (clock.monotonic() - usedMs < (runs.state ? KEEP_RESULT_MS : IDLE_MS)) {
    await clock.sleep(IDLE_MS / 2);
    if (runs.state?.exitCode === null) usedMs = clock.monotonic();
  }
}
