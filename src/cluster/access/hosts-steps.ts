import { isIPv4 } from "node:net";
import { UserError } from "../../errors.ts";
import { HOSTS_TEMPLATE, readHostsManager } from "../../host/cloud-init.ts";
import { BACKUPS, backupPath, type Host, type Reader } from "../../host/host.ts";
import { readAddresses } from "../../host/network.ts";
import type { Step } from "../../host/step.ts";
import { ensureStep } from "../../host/step.ts";
import { readNodeName } from "../../pve/node.ts";
import {
  editHosts,
  editTemplate,
  type HostsEntry,
  readBlock,
  resolveIn,
  undoHosts,
  withNewAddress,
  withoutBlock,
} from "../hosts-file.ts";
import { readOwnLan } from "../own-lan.ts";

export interface HostsFileSpec {
  readonly node: string;
  readonly address: string;
  readonly before: string | undefined;
  readonly entries: readonly HostsEntry[];
}

/** Makes the node's name resolve to its tailnet address, which Proxmox then advertises to the other nodes. */
export function hostsFile({ node, address, before, entries }: HostsFileSpec): Step {
  const now = before === undefined ? "" : ` (${before} becomes ${node}.lan)`;
  return {
    name: "hosts file",
    code: "hosts-file",
    plainTitle: "point the names of the nodes to their tailnet addresses",
    title:
      before === address
        ? `add the names of all nodes to ${HOSTS}`
        : `point ${node} to ${address} in ${HOSTS}${now}`,
    usually: "usually under 1 s",
    check: async (host) => {
      const text = await readHosts(host);
      return text === editHosts(text, entries);
    },
    do: async (host) => {
      await writeHosts(host, await readHosts(host), entries);
      const [first] = resolveIn(await readHosts(host), node);
      return first === undefined ? `${node} does not resolve` : `${node} resolves to ${first}`;
    },
  };
}

/** Backs up /etc/hosts, whose current text is `before`, and writes the entries into it. */
export async function writeHosts(host: Host, before: string, entries: readonly HostsEntry[]): Promise<void> {
  await replaceFile(host, HOSTS, backupPath("hosts"), before, editHosts(before, entries));
}

function replaceFile(host: Host, path: string, backup: string, before: string, after: string): Promise<void> {
  return host.change({ what: `edit ${path}`, undo: `cp ${backup} ${path}` }, async (writer) => {
    await writer.write(backup, before, 0o600);
    await writer.write(path, after, 0o644);
  });
}

/** Updates /etc/hosts, and the template from which cloud-init regenerates it at every boot. */
export async function distributeNames(
  host: Host,
  namesFor: (text: string) => readonly HostsEntry[],
): Promise<void> {
  const [text, manager] = await Promise.all([readHosts(host), readHostsManager(host)]);
  const entries = namesFor(text);
  if (editHosts(text, entries) !== text) await writeHosts(host, text, entries);
  if (manager.kind === "template") await ensureStep(hostsTemplate({ entries }), host);
}

/** Applies an edit outside tailmox's entries to /etc/hosts, and to cloud-init's template if there is one. */
export async function editHostsFiles(host: Host, edit: (text: string) => string): Promise<void> {
  for (const [path, kind] of [
    [HOSTS, "hosts"],
    [HOSTS_TEMPLATE, "template"],
  ] as const) {
    const text = await host.text(path);
    if (text !== undefined && edit(text) !== text)
      await replaceFile(host, path, backupPath(kind), text, edit(text));
  }
}

export async function readHosts(host: Reader): Promise<string> {
  return (await host.text(HOSTS)) ?? "";
}

const HOSTS = "/etc/hosts";

/** cloud-init regenerates /etc/hosts at every boot, so its template needs the same entries. */
export function hostsTemplate({ entries }: { readonly entries: readonly HostsEntry[] }): Step {
  return {
    name: "cloud-init",
    isSupporting: true,
    title: `add the same names to ${HOSTS_TEMPLATE}`,
    why: "cloud-init regenerates /etc/hosts from this template at every boot (manage_etc_hosts)",
    usually: "usually under 1 s",
    check: async (host) => {
      const text = await host.text(HOSTS_TEMPLATE);
      return text === undefined || text === editTemplate(text, entries);
    },
    do: async (host) => {
      const text = (await host.text(HOSTS_TEMPLATE)) ?? "";
      await replaceFile(host, HOSTS_TEMPLATE, backupPath("template"), text, editTemplate(text, entries));
      return "updated";
    },
  };
}

export async function hasTemplateLines(reader: Pick<Reader, "text">): Promise<boolean> {
  return readBlock((await reader.text(HOSTS_TEMPLATE)) ?? "") !== undefined;
}

/** Removes tailmox's entries from the template. */
export async function cleanTemplate(host: Host): Promise<void> {
  const text = await restoredTemplate(host);
  if (text === undefined) return;
  await host.change({ what: `take tailmox's lines out of ${HOSTS_TEMPLATE}`, undo: "tailmox up" }, (writer) =>
    writer.write(HOSTS_TEMPLATE, text, 0o644),
  );
}

/**
 * Returns the backup if the template has not been edited since, and otherwise the template without tailmox's entries.
 */
async function restoredTemplate(host: Host): Promise<string | undefined> {
  const now = (await host.text(HOSTS_TEMPLATE)) ?? "";
  const entries = readBlock(now);
  if (!entries) return undefined;
  const isOriginal = (before: string) => !readBlock(before) && editTemplate(before, entries) === now;
  const text = (await newestBackup(host, "template", isOriginal)) ?? withoutBlock(now);
  const readdress = await planNewAddress(host, await readNodeName(host), await readHosts(host), text);
  return readdress(text);
}

/**
 * Returns the edit that gives the node its present LAN address, if `before` names one that it no longer has. `now` is
 * the present /etc/hosts, in which the owner may have corrected NAME.lan. Throws E_UNDO_HOSTS.
 */
async function planNewAddress(reader: Reader, node: string, now: string, before: string) {
  const own = (await readAddresses(reader)).map(({ address }) => address);
  const [first = ""] = resolveIn(before, node);
  // Every host has a loopback address, so an empty list says nothing about which ones are gone.
  if (own.length === 0 || !isIPv4(first) || own.includes(first)) return (text: string) => text;
  const gone = [first, ...resolveIn(now, `${node}.lan`).filter((address) => !own.includes(address))];
  const lan = await readOwnLan(reader, node, `${withoutBlock(now)}\n${before}`);
  if (lan) return (text: string) => withNewAddress(text, node, gone, lan.address);
  throw new UserError(
    "E_UNDO_HOSTS",
    `${node} no longer has the address ${first}, to which its name pointed`,
    {
      likely: "its network configuration has changed, and tailmox cannot tell which address has replaced it",
      fix: `in ${HOSTS} on ${node}, give ${node}.lan the host's present LAN address, then run the same command again`,
    },
  );
}

/** The restored text of /etc/hosts, and the address to which the node's name then resolves. */
interface RestoredHosts {
  readonly text: string;
  readonly address: string;
}

/**
 * Returns undefined if /etc/hosts has no entries from tailmox. Throws E_UNDO_HOSTS if the node's name would not resolve
 * without them.
 */
export async function planRestoredHosts(reader: Reader, node: string): Promise<RestoredHosts | undefined> {
  const now = await readHosts(reader);
  const saved = await newestBackup(reader, "hosts", (text) => !text.includes("# BEGIN tailmox"));
  if (!readBlock(now)) return undefined;
  const readdress = await planNewAddress(reader, node, now, saved ?? "");
  const text = undoHosts(readdress(now), readdress(saved ?? ""));
  if (text === undefined) return undefined;
  const [address] = resolveIn(text, node);
  if (address !== undefined) return { text, address };
  throw new UserError(
    "E_UNDO_HOSTS",
    `without tailmox's entries in ${HOSTS}, the name ${node} would not resolve`,
    {
      likely: `the file has been edited, and no backup in ${BACKUPS} contains the original address`,
      fix: `add the line "ADDRESS ${node}" to ${HOSTS}, then run tailmox undo again`,
    },
  );
}

async function newestBackup(reader: Reader, kind: string, fits: (text: string) => boolean) {
  const names = (await reader.list(BACKUPS)).filter((name) => name.startsWith(`${kind}-`));
  for (const name of names.reverse()) {
    const text = await reader.text(`${BACKUPS}/${name}`);
    if (text !== undefined && fits(text)) return text;
  }
  return undefined;
}

export function restoreHostsFile(node: string, { text, address }: RestoredHosts): Step {
  return {
    name: "hosts file",
    title: `remove tailmox's entries from ${HOSTS}, and point ${node} to ${address}`,
    usually: "usually under 1 s",
    check: async (host) => (await host.text(HOSTS)) === text,
    do: async (host) => {
      await host.change({ what: `take tailmox's lines out of ${HOSTS}`, undo: "tailmox up" }, (writer) =>
        writer.write(HOSTS, text, 0o644),
      );
      return `${node} resolves to ${address}`;
    },
  };
}
