import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { readJsonEntry } from "../../host/json-entry.ts";
import { READ_PVE } from "../../host/programs.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { unix } from "../../host/unix-text.ts";

/**
 * Texts of files by their path relative to /etc/pve, such as "storage.cfg". Each character is one byte (latin1), unlike
 * in the result of `Reader.text`. State files contain texts in this form, so it cannot change.
 */
export type PveFiles = ReadonlyMap<string, string>;

/** Reads a host's own guests and settings with one command. Throws E_COMMAND_FAILED. */
export async function readPve(reader: Reader, node: string, root = "/etc/pve"): Promise<PveFiles> {
  const { exitCode, stdout, stderr } = await reader.run([...READ_PVE, root, ...ownPaths(node)], {
    timeoutMs: 30_000,
  });
  if (exitCode !== 0) throw unreadable(reader.name, stderr);
  return new Map(
    stdout.split("\n").flatMap((line): [string, string][] => {
      const [, hex, path] = /^([0-9a-f]*) ([\w./@:+[\]-]+)$/.exec(line) ?? [];
      return path === undefined ? [] : [[path, Buffer.from(hex ?? "", "hex").toString("latin1")]];
    }),
  );
}

/** A name that ends with a slash stands for all files in that directory. */
function ownPaths(node: string): string[] {
  return [
    ...["datacenter.cfg", "domains.cfg", "jobs.cfg", "notifications.cfg", "replication.cfg", "status.cfg"],
    ...["storage.cfg", "user.cfg", "ha/resources.cfg", "virtual-guest/cpu-models.conf", "vzdump.cron"],
    ...["priv/shadow.cfg", "priv/token.cfg", "priv/tfa.cfg", "priv/*/"],
    ...["firewall/", "mapping/", "sdn/", "sdn/firewall/", "virtual-guest/used-guest-ids"],
    ...["qemu-server/", "lxc/", "config", "host.fw", "pveproxy-ssl.pem", "pveproxy-ssl.key"].map(
      (name) => `nodes/${node}/${name}`,
    ),
  ];
}

/**
 * Like `Reader.text`, but throws E_COMMAND_FAILED if /etc/pve itself is absent. While pve-cluster restarts, every file
 * seems to be missing.
 */
export async function readPveFile(reader: Reader, path: string): Promise<string | undefined> {
  const text = await reader.text(path);
  if (text !== undefined) return text;
  await readGuestNumbers(reader);
  return reader.text(path);
}

/** The node of each guest in the cluster, by VMID. Throws E_COMMAND_FAILED if /etc/pve is absent. */
export async function readGuestNumbers(reader: Reader): Promise<ReadonlyMap<string, string>> {
  const owners = parseGuestNumbers((await reader.text("/etc/pve/.vmlist")) ?? "");
  if (!owners) throw unreadable(reader.name, "/etc/pve/.vmlist is missing");
  return owners;
}

/** The node of one guest as another node sees it, without a transfer of the whole list. Throws as `readGuestNumbers` does. */
export async function readOwner(reader: Reader, guest: string): Promise<string | undefined> {
  const entry = await readJsonEntry(reader, "/etc/pve/.vmlist", guest);
  const owner = vmlistJson.shape.ids.safeParse(parseJson(entry ?? "{}")).data?.[guest]?.node;
  return owner ?? (await readGuestNumbers(reader)).get(guest);
}

export const parseGuestNumbers = rememberLast((text: string): ReadonlyMap<string, string> | undefined => {
  const list = vmlistJson.safeParse(parseJson(text)).data;
  return list && new Map(Object.entries(list.ids).map(([id, { node }]) => [id, node]));
}, 8);

/** By VMID, a number that changes whenever the guest's configuration is written (docs/dev/facts/proxmox.md#noticing-changes). */
export async function readGuestVersions(reader: Reader): Promise<ReadonlyMap<string, number | undefined>> {
  return versionsIn((await reader.text("/etc/pve/.vmlist")) ?? "");
}

const versionsIn = rememberLast((text: string) => {
  const ids = vmlistJson.safeParse(parseJson(text)).data?.ids ?? {};
  return new Map(Object.entries(ids).map(([id, { version }]) => [id, version]));
});

/** pmxcfs omits `ids` if there are no guests (docs/dev/facts/proxmox.md#cluster-file-system). */
const vmlistJson = z.object({
  version: z.int(),
  ids: z
    .record(z.string().regex(/^\d+$/), z.object({ node: z.string(), version: z.number().optional() }))
    .default({}),
});

/** Directories below priv/ whose files are named after something other than a storage. */
const NOT_OF_STORAGES = /^priv\/(?:acme|jobs|ldap|lock|metricserver|realm|zfs)\//;

/**
 * The storage that a secret such as `priv/storage/vault.master.pem` or `priv/ceph/pool.keyring` belongs to, or undefined
 * for other files. Plugins have their own directories there, and a storage ID may contain dots.
 */
export function storageOfSecret(path: string, ids: Iterable<string>): string | undefined {
  const name = unix(/^priv\/[^/]+\/(.+)$/).exec(path)?.[1];
  if (name === undefined || NOT_OF_STORAGES.test(path)) return undefined;
  const fitting = [...ids].filter((id) => name.startsWith(`${id}.`));
  return fitting.toSorted((one, other) => other.length - one.length)[0];
}

function unreadable(name: string, reason: string): UserError {
  return new UserError("E_COMMAND_FAILED", `could not read the configuration of ${name}`, {
    likely: reason.trim() || "no error message was printed",
    fix: `on ${name}, check /etc/pve and systemctl status pve-cluster`,
  });
}
