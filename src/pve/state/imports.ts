import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { readState, type StateFile } from "../../host/state-file.ts";
import type { PveChange } from "../files/write.ts";
import { storageOfSecret } from "../files/pve-files.ts";
import { parseCorosyncConf } from "../corosync/conf.ts";
import { AUTHORITY } from "./left-cluster.ts";

const FOLDER = "/var/lib/tailmox";
/** What was put into a cluster for this host, until it is a member or all of it was taken back. */
export const IMPORT_RECORD = `${FOLDER}/brought-along.json`;

const recordJson = z.object({
  cluster: z.string(),
  /** The certificate of its authority, which no other cluster has; not in the records of earlier versions. */
  authority: z.string().optional(),
  node: z.string(),
  changes: z.array(
    z.array(
      z
        .object({ path: z.string(), was: z.string().optional(), is: z.string().optional() })
        .transform(({ path, was, is }): PveChange => ({ path, was, is })),
    ),
  ),
  /** Ids of storages here, and in the cluster. */
  storages: z.array(z.tuple([z.string(), z.string()])),
  /** Seconds since 1970, by the clock that names Proxmox's dumps. */
  at: z.number(),
});

type Brought = z.output<typeof recordJson>;

export interface ImportRecord extends Brought {
  readonly file: string;
}

/** Throws E_STATE_FILE. */
export async function readRecord(reader: Reader, file = IMPORT_RECORD): Promise<ImportRecord | undefined> {
  const record = await readState(reader, broughtState(file));
  return record && { ...record, file };
}

/** Of the join that is under way, and of earlier ones into clusters that could not be reached since. */
export async function readRecords(reader: Reader): Promise<ImportRecord[]> {
  const records = await Promise.all((await importStates(reader)).map(({ path }) => readRecord(reader, path)));
  return records.flatMap((record) => record ?? []);
}

export async function importStates(reader: Reader): Promise<StateFile<Brought>[]> {
  const files = (await reader.list(FOLDER)).filter((name) => /^brought-along(-\d+)?\.json$/.test(name));
  return files.map((name) => broughtState(`${FOLDER}/${name}`));
}

function broughtState(path: string): StateFile<Brought> {
  return {
    path,
    schema: recordJson,
    records: "the guests, settings and secrets that an unfinished join copied from this host into a cluster",
    fix:
      "if this host is not in that cluster, run tailmox remove with this host's name on one of its nodes, and delete the " +
      `users and storages that came from this host. Then delete the record, which tailmox needs only for that: rm ${path}`,
  };
}

export async function writeRecord(host: Host, record: Brought): Promise<void> {
  await setAside(host);
  await host.change({ what: "record what is imported into the cluster", undo: "nothing" }, (writer) =>
    writer.write(IMPORT_RECORD, JSON.stringify(record), 0o600),
  );
}

/** What an earlier join has left somewhere is no part of this one, and is not forgotten either. */
export async function setAside(host: Host): Promise<void> {
  const old = await readRecord(host);
  if (!old) return;
  const { file, ...record } = old;
  await host.change({ what: `keep ${file} under another name`, undo: "nothing" }, async (writer) => {
    await writer.write(besides(record), JSON.stringify(record), 0o600);
    await writer.remove(file);
  });
}

/** Where the next join leaves it. */
function besides({ at }: Pick<Brought, "at">): string {
  return `${FOLDER}/brought-along-${at}.json`;
}

export async function forgetRecord(host: Host, { file }: Pick<ImportRecord, "file">): Promise<void> {
  await host.change({ what: `remove ${file}`, undo: "nothing" }, (writer) => writer.remove(file));
}

/** The first of these hosts that is in the cluster to which a record belongs. */
export async function memberFor<Member extends Reader>(
  { cluster, authority }: ImportRecord,
  members: readonly Member[],
): Promise<Member | undefined> {
  for (const member of members) {
    const conf = parseCorosyncConf(
      (await member.text("/etc/pve/corosync.conf").catch(() => undefined)) ?? "",
    );
    if (conf?.clusterName !== cluster) continue;
    if (authority === undefined || (await member.text(AUTHORITY)) === authority) return member;
  }
  return undefined;
}

/** What a cluster still has of this host, for somebody who cannot have it taken out from here. */
export function formatOwed(record: ImportRecord): string {
  const storages = record.storages.map(([, id]) => id);
  const secrets = [...new Set(record.changes.flat().flatMap((change) => secretsIn(change, storages)))];
  const change = secrets.length === 0 ? "" : ` Change the secrets that they contain: ${secrets.join(", ")}.`;
  return (
    `"${record.cluster}" still has settings from an interrupted join of this host, and is unreachable from here.${change} ` +
    `To clean up, run tailmox remove ${record.node} on one of its nodes, then delete the record on this host: rm ${besides(record)}`
  );
}

function secretsIn({ path, was = "", is = "" }: PveChange, storages: readonly string[]): string[] {
  const storage = storageOfSecret(path, storages);
  if (storage !== undefined) return [`password or key of the storage "${storage}"`];
  const [, portal] = /^priv\/zfs\/(.+)_id_rsa$/.exec(path) ?? [];
  if (portal !== undefined) return [`SSH key for the storage at ${portal}`];
  const [, realm] = /^priv\/realm\/(.+)\.pw$/.exec(path) ?? [];
  if (realm !== undefined) return [`password of the authentication realm "${realm}"`];
  const known = new Set(was.split("\n"));
  const lines = is.split("\n").filter((line) => line !== "" && !known.has(line));
  if (path === "priv/token.cfg") return lines.map((line) => `API token ${line.split(" ")[0]}`);
  if (path === "priv/shadow.cfg") return lines.map((line) => `password of ${line.split(":")[0]}@pve`);
  if (path === "priv/tfa.cfg") return ["second factors"];
  if (path.startsWith("priv/acme/")) return ["ACME accounts and plugins"];
  return path.endsWith(".key") ? ["private key of the web interface's certificate"] : [];
}
