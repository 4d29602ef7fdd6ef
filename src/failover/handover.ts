/**
 * Decides whether the command or the service works on a failover. The command names its process in a file on its node,
 * and the service continues when that process is gone. No clock is involved, and a reboot deletes the file.
 */

import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { identify } from "../host/process-id.ts";
import { restartService, type Service } from "../host/service.ts";
import { FAILOVER_UNIT } from "../state/records/failovers.ts";

export const SERVICE: Service = {
  unit: FAILOVER_UNIT,
  command: "takeover",
  description: "finishes failovers, and saves the unreplicated changes of failed nodes",
  startsGuests: true,
};

const RUN_FILE = "/run/tailmox/failover-run";

/**
 * Makes the service drop what it is doing, and idle until `releaseService` or the end of this process. It is restarted
 * instead of stopped, because a command that is killed could not start it again.
 */
export async function holdService(here: Host, lost: readonly string[]): Promise<void> {
  await writeRun(here, lost, "holding");
  await restartService(here, SERVICE);
}

/** Lets the service save data again. It still leaves the guests of `lost` to this process. */
export function releaseService(here: Host, lost: readonly string[]): Promise<void> {
  return writeRun(here, lost, "working");
}

async function writeRun(here: Host, lost: readonly string[], state: "holding" | "working"): Promise<void> {
  const own = await identify(here, "self");
  if (own === undefined) {
    throw new UserError("E_TAKEOVER", `/proc/self/stat cannot be read on ${here.name}`, {
      likely: "/proc is not mounted",
      fix: "run mount -t proc proc /proc, then run the same command again",
    });
  }
  await here.change({ what: `write ${RUN_FILE}`, undo: "nothing" }, (writer) =>
    writer.write(RUN_FILE, `${own} ${lost.join()} ${state}\n`, 0o600),
  );
}

/** The `tailmox failover` that is running on this node, if there is one. */
export async function readRun(here: Reader): Promise<{ lost: string[]; isHolding: boolean } | undefined> {
  const [, own, pid, lost = "", state] =
    /^((\d+) \d+) (\S+) (\w+)/.exec((await here.text(RUN_FILE)) ?? "") ?? [];
  if (pid === undefined || (await identify(here, pid)) !== own) return undefined;
  return { lost: lost.split(","), isHolding: state === "holding" };
}
