import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const LEFT_OUT_FILE = "/etc/pve/tailmox-left-out.json";

const choiceJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** They tell the guest from a later one with its VMID (src/pve/guests/identity.ts). */
  marks: z.array(z.array(z.string())),
  /** The volumes, paths, mappings and devices that a failover may leave out, as the configuration spells them. */
  ids: z.array(z.string()),
});

/** What only the guest's own node can know about something that a guest takes from it. */
const hostDataJson = z.object({
  node: nodeName,
  /** A directory, a USB disk, or a PCI device that controls disks. */
  id: z.string(),
  /** Such as "2.1 GB" or "at most 1.4 TB". It is absent if that is unknown. */
  size: line.optional(),
  atMs: z.number(),
});
export type HostData = z.output<typeof hostDataJson>;

const leftOutJson = z.object({ choices: z.array(choiceJson), hostData: z.array(hostDataJson) });
export type LeftOutRecords = z.output<typeof leftOutJson>;

export const NOTHING_LEFT_OUT: LeftOutRecords = { choices: [], hostData: [] };

export const LEFT_OUT_STATE: StateFile<LeftOutRecords> = {
  path: LEFT_OUT_FILE,
  schema: leftOutJson,
  // A power failure may leave it empty while it is being created.
  mayBeEmpty: true,
  records: "the data that you have chosen to leave out of failovers, and the sizes of bind mounts",
  fix: `run mv ${LEFT_OUT_FILE} /root/, and then make your choices again with the command that tailmox status names`,
};

/** The file is deleted with its last record. */
export function unlessEmpty(records: LeftOutRecords): LeftOutRecords | undefined {
  return records.choices.length + records.hostData.length > 0 ? records : undefined;
}
