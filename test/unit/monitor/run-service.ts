/** The real root side of the dashboard, with a stand-in for pvedaemon and a small command in place of tailmox. */

import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openBrowser } from "../../../src/cli/browser.ts";
import { NOWHERE } from "../../../src/cli/screen.ts";
import { spawn } from "../../../src/host/spawn.ts";
import { BROWSER_VARIABLE } from "../../../src/monitor/runs/protocol.ts";
import { openRuns } from "../../../src/monitor/runs/requests.ts";
import { checkLogin } from "../../../src/pve/login.ts";

export const ROOT_TICKET = "PVE:root@pam:6B6A0000::c2ln+/w==";

export async function serveRuns() {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-runs-"));
  const proxmox = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    // Like Proxmox, it accepts the tickets of all users.
    fetch({ headers }) {
      const ticket = new Bun.CookieMap(headers.get("cookie") ?? "").get("PVEAuthCookie");
      return new Response("", { status: ticket === ROOT_TICKET || ticket?.includes("sam@pve") ? 200 : 401 });
    },
  });
  const started: (readonly string[])[] = [];
  const open = () =>
    openRuns({
      checkLogin: (ticket) => checkLogin(ticket, proxmox.url.origin),
      start(words) {
        started.push(words);
        return spawn(["env", `${BROWSER_VARIABLE}=1`, process.execPath, import.meta.path]);
      },
    });
  let runs = open();
  const socket = join(folder, "actions");
  const server = createServer((request, response) => runs.handle(request, response)).listen(socket);
  return {
    socket,
    started,
    reset() {
      started.length = 0;
      runs = open();
    },
    async stop() {
      server.close();
      await proxmox.stop(true);
      await rm(folder, { recursive: true });
    },
  };
}

async function command(): Promise<number> {
  const browser = openBrowser(process.stdout);
  if (!browser) return 2;
  const [screen, ask] = [browser.screen(NOWHERE), browser.ask((_, prompt) => prompt())];
  screen.phase("Nodes", "reading").ok("pve1 does not respond");
  if (!(await ask.typedYes("Type yes if pve1 is powered off"))) {
    console.error("  !!  pve1 may be running");
    return 1;
  }
  screen.plan({
    title: "Plan",
    steps: [{ title: "start guest 100 on pve2" }],
    losses: ["!! It loses 4 min of changes."],
  });
  if (!(await ask.goOn("Continue?"))) return 1;
  screen.step("1 of 1", "guest 100", "usually 5 s").ok("started");
  return 0;
}

if (import.meta.main) process.exit(await command());
