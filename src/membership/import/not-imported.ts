/** Finds what a join replaces and no import covers, so that the plan can name it. */

import type { Reader } from "../../host/host.ts";
import { plain } from "../../host/log.ts";
import { trim, unix } from "../../host/unix-text.ts";
import type { PveFiles } from "../../pve/files/pve-files.ts";
import { isSameSection, parseSections } from "../../pve/files/section-file.ts";
import { named } from "./format.ts";
import { idsOf } from "./sections.ts";

export function datacenterOptions(files: PveFiles): ReadonlyMap<string, string> {
  const lines = (files.get("datacenter.cfg") ?? "").matchAll(unix(/^([\w-]+):(.*)$/gm));
  return new Map([...lines].map(([, name = "", value = ""]) => [name, trim(value)]));
}

/** Lists the host's datacenter options, notes, metric servers and notifications that differ from the cluster's. */
export function clusterWideSettings(own: PveFiles, cluster: PveFiles): string[] {
  const theirOptions = datacenterOptions(cluster);
  const options = [...datacenterOptions(own)].flatMap(([name, value]) =>
    theirOptions.get(name) === value ? [] : [name],
  );
  const there = new Set((cluster.get("datacenter.cfg") ?? "").split("\n"));
  const notes = (own.get("datacenter.cfg") ?? "").split("\n").filter((line) => line.startsWith("#"));
  const others = (path: string, what: string) => {
    const theirs = new Map(parseSections(cluster.get(path) ?? "").map((section) => [section.id, section]));
    const mine = parseSections(own.get(path) ?? "").filter((section) => {
      const same = theirs.get(section.id);
      return !same || !isSameSection(same, section);
    });
    return named(what, idsOf(mine));
  };
  return [
    ...named("datacenter option", options),
    ...(notes.every((line) => there.has(line)) ? [] : ["the datacenter's notes"]),
    ...others("status.cfg", "metric server"),
    ...others("notifications.cfg", "notification setting"),
  ];
}

/** The names in each directory of /etc/pve that Proxmox generates, or that another part of the plan accounts for. */
function expectedNames(node: string): Readonly<Record<string, RegExp>> {
  return {
    "": /^(?:\.|authkey\.pub|corosync\.conf|(?:ceph|ceph\.conf|cluster-id|firewall|ha|local|lxc|mapping|nodes|openvz|priv|pve-root-ca\.pem|pve-www\.key|qemu-server|sdn|virtual-guest)$)/,
    "priv/":
      /^(?:acme|authkey\.key|authorized_keys|ceph|jobs|known_hosts|ldap|lock|metricserver|notifications\.cfg|pve-root-ca\.\w+|realm|storage|zfs)$/,
    "ha/": /^(?:crm_commands|manager_status)$/,
    "virtual-guest/": /^cpu-models\.conf$/,
    [`nodes/${node}/`]: /^(?:lrm_status|lxc|openvz|priv|pve-ssl\.\w+|qemu-server|ssh_known_hosts)$/,
  };
}

/**
 * Names the files and directories that the import does not know, such as HA rules, notification templates, the owner's
 * own scripts, and whatever a later version of Proxmox adds. `imported` has the files that it has read.
 */
export async function readOtherFiles(host: Reader, node: string, imported: PveFiles): Promise<string[]> {
  const read = [...imported.keys()];
  const found = Object.entries(expectedNames(node)).map(async ([directory, expected]) =>
    (await host.list(`/etc/pve/${directory}`.slice(0, -1)))
      .filter((name) => !expected.test(name) && !/^tailmox-|\.tmp\.\d+$/.test(name))
      .map((name) => directory + name)
      .filter((path) => !read.some((one) => one === path || one.startsWith(`${path}/`))),
  );
  return (await Promise.all(found)).flat().map((path) => plain(`/etc/pve/${path}`));
}
