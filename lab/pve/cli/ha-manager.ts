import { z } from "zod";
import { PveError } from "../errors.ts";
import { readSections, readText, setContents } from "../node/files.ts";
import type { PveNode } from "../node/pve-node.ts";
import { isQuorate } from "../node/quorum.ts";
import { openUp } from "./open-up.ts";
import { runCommand } from "./program.ts";
import { say } from "./say.ts";

/**
 * HA's own command, as far as it is asked: whether hosts can be fenced (docs/dev/facts/proxmox.md#high-availability). Nothing
 * is started or fenced here.
 */
export async function haManagerMain(argv: readonly string[]): Promise<number> {
  const mode = { type: "string", enum: ["freeze", "ignore"] };
  const tells = (state: State) => async () => {
    const node = await openUp();
    // The older release does not know the command.
    if (node.release.name === "pve8") throw new PveError("ERROR: unknown command 'ha-manager crm-command'");
    if (!(await isQuorate(node))) throw new PveError("cfs-lock 'domain-ha' error: no quorum!");
    await setContents(node, STATUS, JSON.stringify({ state, since: Date.now() }));
    return 0;
  };
  return await runCommand(
    "ha-manager",
    {
      status: { args: [], params: {}, run: async () => status(await openUp()) },
      "crm-command disarm-ha": {
        args: ["resource-mode"],
        params: { "resource-mode": mode },
        run: tells("disarmed"),
      },
      "crm-command arm-ha": { args: [], params: {}, run: tells("armed") },
    },
    argv,
  );
}

async function status(node: PveNode): Promise<number> {
  const quorate = await isQuorate(node);
  say(`quorum ${quorate ? "OK" : `No quorum on node '${node.name}'!`}`);
  if (node.release.name === "pve8") return 0;
  if (!quorate || (await readSections(node, "/etc/pve/ha/resources.cfg")).length === 0) {
    say("fencing standby (CRM watchdog standby)");
    return 0;
  }
  const { state, since } = told.parse(JSON.parse((await readText(node, STATUS)) ?? "{}"));
  // The real one takes some 20 s to disarm, and 6 s to arm.
  const isDone = Date.now() - since > 3_000;
  const disarmed = isDone ? DISARMED : "fencing disarming (waiting for all LRMs)";
  say(state === "disarmed" ? disarmed : isDone ? ARMED : DISARMED);
  return 0;
}

type State = "armed" | "disarmed";

const told = z.object({
  state: z.enum(["armed", "disarmed"]).default("armed"),
  since: z.number().default(0),
});

const STATUS = "/etc/pve/ha/manager_status";
const ARMED = "fencing armed (CRM watchdog active)";
const DISARMED = "fencing disarmed, resource mode: freeze (CRM watchdog released)";
