/** The process of a guest on a node that may lack its configuration, so that `qm` and `pct` do not see it. */

import type { Change } from "../../host/gate.ts";
import type { Host } from "../../host/host.ts";
import type { RunResult } from "../../host/run.ts";
import { storageFailure } from "../../storage-tools/command.ts";
import STOP_INSTANCE from "./stop-instance.sh" with { type: "text" };

/** Stops a guest that Proxmox cannot stop, and returns whether it was running. For the owner's guests, see src/failover/instances.ts. */
export async function stopInstance(node: Host, guest: string): Promise<boolean> {
  const hadEffect = ({ stdout }: RunResult) => stdout.includes("stopped");
  const action = { verb: "stop", object: `guest ${guest}` } as const;
  return hadEffect(
    await runScript(node, { what: `stop guest ${guest} if it runs`, action, hadEffect }, guest),
  );
}

/** This is a change, because it takes a lock for a moment. */
export async function readInstance(node: Host, guest: string): Promise<"running" | "starting" | "off"> {
  const state = (
    await runScript(node, { what: `check whether guest ${guest} runs` }, guest, "spare")
  ).stdout.trim();
  return state === "running" || state === "starting" ? state : "off";
}

async function runScript(
  node: Host,
  change: Omit<Change<RunResult>, "undo">,
  guest: string,
  ...mode: [] | ["spare"]
) {
  const result = await node.change({ ...change, undo: "nothing" }, (writer) =>
    writer.run(["sh", "-c", STOP_INSTANCE, "tailmox", guest, ...mode], { timeoutMs: 120_000 }),
  );
  if (result.exitCode !== 0) throw storageFailure(node.name, ["stopping", guest], result);
  return result;
}
