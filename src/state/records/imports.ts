import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { readState, type StateFile } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { storageOfSecret } from "../../pve/files/pve-files.ts";
import type { PveChange } from "../../pve/files/write.ts";
import { AUTHORITY_PATH } from "../../pve/web-certificate.ts";
import { writeState } from "./access.ts";

const DIRECTORY = "/var/lib/tailmox";
/** It records what was imported into a cluster from this host, until the host has joined or all of it was reverted. */
export const IMPORT_RECORD = `${DIRECTORY}/brought-along.json`;

const archiveJson = z.object({ node: z.string(), volid: z.string() });
export type NodeArchive = z.output<typeof archiveJson>;

const recordJson = z.object({
  cluster: z.string(),
  /** The certificate of the cluster's authority, which identifies it. Records of earlier releases do not have it. */
  authority: z.string().optional(),
  node: z.string(),
  changes: z.array(
    z.array(
      z
        .object({ path: z.string(), was: z.string().optional(), is: z.string().optional() })
        .transform(({ path, was, is }): PveChange => ({ path, was, is })),
    ),
  ),
  /** Each storage's ID on this host, and its ID in the cluster. */
  storages: z.array(z.tuple([z.string(), z.string()])),
  /** The archives that are marked as protected after the join, by the cluster's storage IDs. */
  archives: z.array(archiveJson).optional(),
  /** Seconds since 1970, by the clock from which Proxmox names its database dumps. */
  at: z.number(),
});

type Imported = z.output<typeof recordJson>;

export interface ImportRecord extends Imported {
  readonly file: string;
}

export const IMPORT_STATE = importState(IMPORT_RECORD);

/** Throws E_STATE_FILE. */
export async function readRecord(reader: Reader, file = IMPORT_RECORD): Promise<ImportRecord | undefined> {
  const record = await readState(reader, importState(file));
  return record && { ...record, file };
}

/** The records of the present join, and of earlier joins to clusters that have been unreachable since. */
export async function readRecords(reader: Reader): Promise<ImportRecord[]> {
  const files = (await reader.list(DIRECTORY)).flatMap((name) => IMPORT_STATE.sibling?.(name) ?? []);
  const records = await Promise.all(files.map(({ path }) => readRecord(reader, path)));
  return records.flatMap((record) => record ?? []);
}

function importState(path: string): StateFile<Imported> {
  return {
    path,
    schema: recordJson,
    sibling: (name) =>
      /^brought-along(-\d+)?\.json$/.test(name) ? importState(`${DIRECTORY}/${name}`) : undefined,
    records: "the guests, settings and secrets that an unfinished join copied from this host into a cluster",
    fix:
      "if this host is not in that cluster, run tailmox remove with this host's name on one of its nodes, and delete the " +
      `users and storages that came from this host. Then delete the record, which tailmox needs only for that: rm ${path}`,
  };
}

export async function writeRecord(host: Host, record: Imported): Promise<void> {
  await setAside(host);
  await host.change({ what: "record what is imported into the cluster", undo: "nothing" }, (writer) =>
    writeState(writer, IMPORT_STATE, record),
  );
}

/** Renames the record of an earlier join, so that it is neither taken for that of the next join nor lost. */
export async function setAside(host: Host): Promise<void> {
  const old = await readRecord(host);
  if (!old) return;
  const { file, ...record } = old;
  await host.change({ what: `keep ${file} under another name`, undo: "nothing" }, async (writer) => {
    await writeState(writer, importState(asidePath(record)), record);
    await writer.remove(file);
  });
}

function asidePath({ at }: Pick<Imported, "at">): string {
  return `${DIRECTORY}/brought-along-${at}.json`;
}

export async function forgetRecord(host: Host, { file }: Pick<ImportRecord, "file">): Promise<void> {
  await host.change({ what: `remove ${file}`, undo: "nothing" }, (writer) => writer.remove(file));
}

/** The first of these hosts that is a node of the record's cluster. */
export async function memberFor<Node extends Reader>(
  { cluster, authority }: ImportRecord,
  nodes: readonly Node[],
): Promise<Node | undefined> {
  for (const node of nodes) {
    const conf = parseCorosyncConf((await node.text(MASTER_CONF).catch(() => undefined)) ?? "");
    if (conf?.clusterName !== cluster) continue;
    if (authority === undefined || (await node.text(AUTHORITY_PATH)) === authority) return node;
  }
  return undefined;
}

/** Tells the user what an unreachable cluster still has of this host, and how to remove it by hand. */
export function formatOwed(record: ImportRecord): string {
  const storages = record.storages.map(([, id]) => id);
  const secrets = [...new Set(record.changes.flat().flatMap((change) => secretsIn(change, storages)))];
  const change = secrets.length === 0 ? "" : ` Change the secrets that they contain: ${secrets.join(", ")}.`;
  return (
    `"${record.cluster}" still has settings from an interrupted join of this host, and is unreachable from here.${change} ` +
    `To clean up, run tailmox remove ${record.node} on one of its nodes, then delete the record on this host: rm ${asidePath(record)}`
  );
}

function secretsIn({ path, was = "", is = "" }: PveChange, storages: readonly string[]): string[] {
  const storage = storageOfSecret(path, storages);
  if (storage !== undefined) return [`password or key of the storage "${storage}"`];
  const [, portal] = unix(/^priv\/zfs\/(.+)_id_rsa$/).exec(path) ?? [];
  if (portal !== undefined) return [`SSH key for the storage at ${portal}`];
  const [, realm] = unix(/^priv\/realm\/(.+)\.pw$/).exec(path) ?? [];
  if (realm !== undefined) return [`password of the authentication realm "${realm}"`];
  const known = new Set(was.split("\n"));
  const lines = is.split("\n").filter((line) => line !== "" && !known.has(line));
  if (path === "priv/token.cfg") return lines.map((line) => `API token ${line.split(" ")[0]}`);
  if (path === "priv/shadow.cfg") return lines.map((line) => `password of ${line.split(":")[0]}@pve`);
  if (path === "priv/tfa.cfg") return ["second factors"];
  if (path.startsWith("priv/acme/")) return ["ACME accounts and plugins"];
  return path.endsWith(".key") ? ["private key of the web interface's certificate"] : [];
}
