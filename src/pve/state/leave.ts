import { z } from "zod";
import type { Reader, Writer } from "../../host/host.ts";
import { readState, type StateFile } from "../../host/state-file.ts";
import { membershipJson, nodeName } from "../membership.ts";
import type { Membership } from "../types.ts";

/** What is known before anything is changed; kept on the disk while this host leaves, since /etc/pve forgets it. */
const leavingJson = z.object({
  node: nodeName,
  /** Of this host, on link 0. */
  address: z.string(),
  /** As it was, with this host. */
  place: membershipJson,
  /** The numbers of its guests. */
  guests: z.array(z.string()),
  /** The sshd keys of the members, by name: after the change nothing else tells them. */
  hostKeys: z.record(z.string(), z.object({ type: z.string(), key: z.string() })),
  /** Root keys of the members: what lets them in here. */
  rootKeys: z.array(z.string()).default([]),
  /** The folder with the state before, and what is in it. */
  copies: z.string(),
  saved: z.array(z.string()),
  absent: z.array(z.string()),
});

export type Leaving = Readonly<Omit<z.infer<typeof leavingJson>, "place">> & { readonly place: Membership };

const NOTE = "/var/lib/tailmox/leaving.json";

export const LEAVE_STATE: StateFile<z.infer<typeof leavingJson>> = {
  path: NOTE,
  schema: leavingJson,
  indent: 1,
  records: "the state of this node before an unfinished tailmox leave",
  fix:
    `delete the record, which only costs the ability to resume: rm ${NOTE}. If pvecm status still shows the cluster, ` +
    "run tailmox leave again. Otherwise finish by hand (see tailmox help recovery); the old /etc/pve is in " +
    "/var/lib/tailmox/backups/leave-TIME",
};

/** What an earlier run began and did not end. Throws E_STATE_FILE. */
export function readLeaving(reader: Reader): Promise<Leaving | undefined> {
  return readState(reader, LEAVE_STATE);
}

export async function noteLeaving(writer: Writer, leaving: Leaving): Promise<void> {
  await writer.write(NOTE, `${JSON.stringify(leaving, null, 1)}\n`, 0o600);
}

export async function forgetLeaving(writer: Writer): Promise<void> {
  await writer.remove(NOTE);
}
