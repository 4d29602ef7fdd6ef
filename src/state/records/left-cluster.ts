import { z } from "zod";
import type { Reader, Writer } from "../../host/host.ts";
import { readState, type StateFile } from "../../host/state-file.ts";
import { type PveFiles, readPve } from "../../pve/files/pve-files.ts";
import { AUTHORITY_PATH } from "../../pve/web-certificate.ts";
import { writeState } from "./access.ts";

/** The cluster's certificate authority, which tells two clusters apart even if they have the same name. */

const FILE = "/var/lib/tailmox/left-cluster.json";

const recordJson = z.object({
  authority: z.string(),
  files: z.array(z.tuple([z.string(), z.string()])),
});

export const LEFT_CLUSTER_STATE: StateFile<z.output<typeof recordJson>> = {
  path: FILE,
  schema: recordJson,
  records: "the settings of the cluster that this host has left",
  fix:
    `rm ${FILE}. If this host then joins the same cluster again, it brings back the users, permissions and storages ` +
    "that were deleted there after it left, so check the join's plan",
};

/**
 * Records the cluster's settings, without secrets, before this host leaves. A later join to the same cluster uses them
 * to tell which settings are the same on both sides, and which were deleted there meanwhile.
 */
export async function noteCluster(writer: Writer, node: string): Promise<void> {
  const authority = await writer.text(AUTHORITY_PATH);
  if (authority === undefined) return;
  const files = [...(await readPve(writer, node))].filter(([path]) => !/^(?:priv|nodes)\//.test(path));
  await writeState(writer, LEFT_CLUSTER_STATE, { authority, files });
}

/** The settings of a node's cluster when this host left it, or undefined if it never did. Throws E_STATE_FILE. */
export async function readLeftCluster(host: Reader, member: Reader): Promise<PveFiles | undefined> {
  const record = await readState(host, LEFT_CLUSTER_STATE);
  return record && record.authority === (await member.text(AUTHORITY_PATH))
    ? new Map(record.files)
    : undefined;
}
