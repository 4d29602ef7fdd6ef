/** The guests whose disks are being exchanged for saved data (src/guests/failback/make-live.ts). */

import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { readPveFile } from "../files/pve-files.ts";
import { nodeName } from "../membership.ts";
import type { ClusterConfig } from "../nodes.ts";
import { openState } from "./access.ts";

const SWITCHES_FILE = "/etc/pve/tailmox-switches.json";

const dataset = z.string().regex(/^\w[\w.:/ -]*$/);

const switchJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** The node on which the disks are exchanged. */
  node: nodeName,
  /** Only during "switching" may the disks be from different histories. */
  stage: z.enum(["planned", "switching", "switched"]),
  /** The name of the saved data that becomes live. */
  source: line,
  /** The node and the period in which the present state was written. `takenMs` gives it its name once it is saved. */
  writtenOn: nodeName,
  sinceMs: z.number(),
  takenMs: z.number(),
  /** `saved` is a clone of the snapshot of `volume` that has the guid `origin`. */
  disks: z.array(z.object({ volume: dataset, saved: dataset, origin: line, isThick: z.boolean() })),
  /** The replication jobs that are paused meanwhile. */
  jobs: z.array(line),
});
export type DataSwitch = z.output<typeof switchJson>;

const switchesJson = z.object({ schemaVersion: z.literal(1), switches: z.array(switchJson) });

export const SWITCHES_STATE: StateFile<z.output<typeof switchesJson>> = {
  path: SWITCHES_FILE,
  schema: switchesJson,
  records: "the guests whose failover is being undone",
  fix: `run mv ${SWITCHES_FILE} /root/. Do not unlock a guest that it lists before you have checked its disks with zfs list`,
};

/** Throws E_STATE_FILE for a damaged or newer file. */
async function readSwitches(node: Reader): Promise<DataSwitch[]> {
  return parseState(SWITCHES_STATE, await readPveFile(node, SWITCHES_FILE))?.switches ?? [];
}

/** Leaves out the switches that a deletion or another failover of the guest has overtaken. */
export async function readOpenSwitches({ here, homes }: ClusterConfig): Promise<DataSwitch[]> {
  return (await readSwitches(here)).filter(({ guest, node, writtenOn, stage }) =>
    [node, ...(stage === "planned" ? [writtenOn] : [])].includes(homes.get(guest) ?? ""),
  );
}

/** The replication jobs that are disabled only because their guests' disks are being exchanged. */
export async function readPausedJobs(config: ClusterConfig): Promise<string[]> {
  return (await readOpenSwitches(config)).flatMap(({ stage, jobs }) => (stage === "switching" ? jobs : []));
}

/** Ends the switches of these guests that a failover has overtaken, which would count again once the guest is back. */
export async function endOvertakenSwitches(
  here: Host,
  { homes }: ClusterConfig,
  guests: readonly string[],
): Promise<void> {
  // `doctor` reports a damaged file, which must not keep a failover from ending.
  for (const { guest, node, stage } of await readSwitches(here).catch(() => []))
    if (guests.includes(guest) && stage !== "planned" && homes.get(guest) !== node)
      await setSwitch(here, guest, undefined);
}

/** Replaces the record of a guest, or deletes it if `next` is undefined. Throws E_PVE_WRITE. */
export async function setSwitch(here: Host, guest: string, next: DataSwitch | undefined): Promise<void> {
  const what = `record the switch of guest ${guest} to its saved data: ${next?.stage ?? "ended"}`;
  await openState(here, SWITCHES_STATE).update({ what, undo: "see tailmox help failback" }, (current) => {
    const switches = (current?.switches ?? []).filter((one) => one.guest !== guest).concat(next ?? []);
    return switches.length === 0 ? undefined : { schemaVersion: 1, switches };
  });
}

export function undoCommand({ guest, node }: Pick<DataSwitch, "guest" | "node">): string {
  return `tailmox failback ${node} ${guest} --undo`;
}

/** Throws E_MOVE while nothing else may touch the guest or its saved data. */
export async function assertNotSwitching(config: ClusterConfig, guest: string): Promise<void> {
  const found = (await readOpenSwitches(config)).find((one) => one.guest === guest);
  if (found?.stage !== "switching") return;
  throw new UserError("E_MOVE", `the disks of guest ${guest} are being exchanged for its saved data`, {
    likely: "its failover is being undone, and that has not finished",
    fix: undoCommand(found),
  });
}
