import { z } from "zod";
import type { Reader, Writer } from "../../host/host.ts";
import { readState, type StateFile } from "../../host/state-file.ts";
import { type PveFiles, readPve } from "../files/pve-files.ts";

/** The cluster's own certificate authority: what tells one cluster from another, whatever they are called. */
export const AUTHORITY = "/etc/pve/pve-root-ca.pem";

const NOTE = "/var/lib/tailmox/left-cluster.json";

const noteJson = z.object({
  authority: z.string(),
  files: z.array(z.tuple([z.string(), z.string()])),
});

export const LEFT_CLUSTER_STATE: StateFile<z.output<typeof noteJson>> = {
  path: NOTE,
  schema: noteJson,
  records: "the settings of the cluster that this host has left",
  fix:
    `rm ${NOTE}. If this host then joins the same cluster again, it brings back the users, permissions and storages ` +
    "that were deleted there after it left, so check the join's plan",
};

/**
 * Before this host leaves: the cluster's settings as they are, without secrets. Whoever joins the same cluster again
 * knows by them what of both is one thing, and what was deleted there since.
 */
export async function noteCluster(writer: Writer, node: string): Promise<void> {
  const authority = await writer.text(AUTHORITY);
  if (authority === undefined) return;
  const files = [...(await readPve(writer, node))].filter(([path]) => !/^(?:priv|nodes)\//.test(path));
  await writer.write(NOTE, JSON.stringify({ authority, files }), 0o600);
}

/** The settings of a member's cluster as they were when this host left it; undefined where it never did. Throws E_STATE_FILE. */
export async function readLeftCluster(host: Reader, member: Reader): Promise<PveFiles | undefined> {
  const note = await readState(host, LEFT_CLUSTER_STATE);
  return note && note.authority === (await member.text(AUTHORITY)) ? new Map(note.files) : undefined;
}
