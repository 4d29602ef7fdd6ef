/** The guests whose disks are being exchanged for saved data (src/failover/make-live.ts). */

import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { nodeName } from "../../pve/membership.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { openState } from "./access.ts";

const SWITCHES_FILE = "/etc/pve/tailmox-switches.json";
const RESTORING_FILE = "/etc/pve/tailmox-restoring.json";

const dataset = z.string().regex(/^\w[\w.:/ -]*$/);

const switchJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** The node on which the disks are exchanged. */
  node: nodeName,
  /** Only during "switching" may the disks be from different histories. */
  stage: z.enum(["planned", "switching", "switched"]),
  /** The name of the saved data that becomes live. It is empty for one of the guest's own snapshots. */
  source: z.string().regex(/^[\d-]*$/),
  /** The node and the period in which the present state was written. `takenMs` gives it its name once it is saved. */
  writtenOn: nodeName,
  sinceMs: z.number(),
  takenMs: z.number(),
  disks: z.array(
    z.object({
      volume: dataset,
      /** The dataset that takes the name `volume`. */
      saved: dataset,
      /** The guid of the last snapshot of `volume` that `saved` shares. It is empty if there is no such volume yet. */
      origin: line,
      isThick: z.boolean(),
      /** The guid of the snapshot of which `saved` has yet to be made a clone. */
      from: line.optional(),
    }),
  ),
  /** The settings with which an undo or a restore gives disks the slots that they had before the failover. */
  slots: z.record(z.string().regex(/^[a-z]+\d*$/), line).optional(),
  /** What `tailmox restore` adds. */
  restore: z
    .object({
      /** The VMID and the name of the restore point, as the owner gave them. */
      of: z.string().regex(/^\d{1,9}$/),
      point: line,
      /** The guest's snapshot whose settings it gets. */
      snapshot: line.optional(),
      /** The attached volumes that the point does not have. They stay, and their content is saved with the others. */
      unswitched: z.array(dataset),
      /** The guest was deleted, so it has no present state. */
      isDeleted: z.boolean().optional(),
      /** The owner has chosen not to keep the present state. Once that is "done", the volumes never have it again. */
      discard: z.enum(["pending", "done"]).optional(),
      mustStart: z.boolean(),
      /** HA ignores the guest meanwhile. This is the state to give back. */
      haState: z.string().regex(/^\w+$/).optional(),
    })
    .optional(),
  /** The replication jobs that are paused meanwhile. */
  jobs: z.array(line),
});

type Stored = z.output<typeof switchJson>;
/** What is stored as an empty text is undefined here. */
type Common = Omit<Stored, "restore" | "source" | "disks"> & {
  source?: string | undefined;
  disks: DiskSwitch[];
};
type Restoring = Omit<NonNullable<Stored["restore"]>, "isDeleted">;

export type DataSwitch = (Common & { readonly kind: "undo" }) | RestoreSwitch | UndeleteSwitch;
export type RestoreSwitch = Common & Restoring & { readonly kind: "restore" };
export type UndeleteSwitch = Common &
  Pick<Restoring, "of" | "point" | "snapshot"> & { readonly kind: "undelete"; source: string };
/** What messages need. The record of a migration knows this much about its undo. */
export type SwitchSummary =
  DataSwitch | (Pick<Common, "guest" | "node" | "stage" | "writtenOn"> & { readonly kind: "undo" });
export type DiskSwitch = Omit<Stored["disks"][number], "origin"> & { origin?: string | undefined };

function decode({ restore, ...stored }: Stored): DataSwitch {
  const disks = stored.disks.map((one) => ({ ...one, origin: one.origin || undefined }));
  const common = { ...stored, disks, source: stored.source || undefined };
  if (!restore) return { ...common, kind: "undo" };
  const { isDeleted, of, point, snapshot, ...rest } = restore;
  return {
    ...common,
    of,
    point,
    snapshot,
    ...(isDeleted ? { kind: "undelete", source: stored.source } : { kind: "restore", ...rest }),
  };
}

/** The schema picks the fields of each level. */
function encode(change: DataSwitch): Stored {
  const ofDeleted = change.kind === "undelete" && { unswitched: [], mustStart: false, isDeleted: true };
  return switchJson.parse({
    ...change,
    source: change.source ?? "",
    disks: change.disks.map((one) => ({ ...one, origin: one.origin ?? "" })),
    restore: change.kind === "undo" ? undefined : { ...change, ...ofDeleted },
  });
}

const switchesJson = z.object({
  schemaVersion: z.literal(1),
  switches: z.array(switchJson.transform(decode)),
});

export const SWITCHES_STATE: StateFile<z.output<typeof switchesJson>> = {
  path: SWITCHES_FILE,
  schema: switchesJson,
  encode: ({ switches }) => ({ switches: switches.map(encode) }),
  records: "the guests whose failover is being undone",
  fix: `run mv ${SWITCHES_FILE} /root/. Do not unlock a guest that it lists before you have checked its disks with zfs list or lvs`,
};

/** The switches with `restore` are stored in a file of their own. */
export const RESTORING_STATE: typeof SWITCHES_STATE = {
  ...SWITCHES_STATE,
  path: RESTORING_FILE,
  records: "the guests that are going back to a restore point",
  fix: `run mv ${RESTORING_FILE} /root/. Do not unlock a guest that it lists before you have checked its disks with zfs list or lvs`,
};

export const SWITCH_FILES = [SWITCHES_STATE, RESTORING_STATE];

/** Throws E_STATE_FILE for a damaged or newer file. */
export async function readSwitches(node: Reader): Promise<DataSwitch[]> {
  const found = SWITCH_FILES.map(
    async (file) => parseState(file, await readPveFile(node, file.path))?.switches ?? [],
  );
  return (await Promise.all(found)).flat();
}

export async function readOpenSwitches({ here, homes }: ClusterConfig): Promise<DataSwitch[]> {
  return (await readSwitches(here)).filter((one) => isOpenSwitch(one, homes));
}

/** It is false once a deletion or another failover of the guest has overtaken the switch. */
export function isOpenSwitch(
  { guest, node, writtenOn, stage }: DataSwitch,
  homes: ClusterConfig["homes"],
): boolean {
  return [node, ...(stage === "planned" ? [writtenOn] : [])].includes(homes.get(guest) ?? "");
}

/** Replaces the record of a guest on a node, or deletes it if `next` is undefined. Throws E_PVE_WRITE. */
export async function setSwitch(
  here: Host,
  { guest, node }: DataSwitch,
  next: DataSwitch | undefined,
): Promise<void> {
  const what = `record the switch of guest ${guest} to its saved data: ${next?.stage ?? "ended"}`;
  const own = next?.kind === "undo" ? SWITCHES_STATE : RESTORING_STATE;
  for (const file of SWITCH_FILES) {
    const added = file === own && next ? [next] : [];
    if (added.length === 0 && (await readPveFile(here, file.path)) === undefined) continue;
    await openState(here, file).update({ what, undo: "see tailmox help restore" }, (current) => {
      const switches = (current?.switches ?? [])
        .filter((one) => one.guest !== guest || one.node !== node)
        .concat(added);
      return switches.length === 0 ? undefined : { schemaVersion: 1, switches };
    });
  }
}

/** The command that finishes a switch. */
export function undoCommand(change: SwitchSummary): string {
  if (change.kind === "undo") return `tailmox failback ${change.node} ${change.guest} --undo`;
  return `tailmox restore ${change.of} ${change.point}${change.of === change.guest ? "" : ` --as ${change.guest}`}`;
}

export function switchFailure(change: DataSwitch, why: string): UserError {
  return new UserError("E_GUEST_FAILED", `the disks of guest ${change.guest} cannot be exchanged`, {
    likely: why,
    fix: undoCommand(change),
  });
}

export function isDiscarding(change: DataSwitch): boolean {
  return change.kind === "restore" && change.discard !== undefined;
}

/** The attached volumes that stay as they are. Their content is saved with the others. */
export function unswitchedOf(change: DataSwitch): string[] {
  return change.kind === "restore" ? change.unswitched : [];
}
