/**
 * Where a standalone host's files name the host (docs/dev/facts/proxmox.md#renaming-a-host). Only these fields change,
 * because "pve" is also the name of a volume group and of a realm.
 */

import { parseJson } from "../host/json.ts";
import { unix } from "../host/unix-text.ts";

/** Both names consist of letters, digits, hyphens and underscores. */
export interface Rename {
  readonly from: string;
  readonly to: string;
}

type Edit = (text: string, rename: Rename) => string;

/** Replaces the name within each match of `field`. */
function within(field: RegExp): Edit {
  return (text, rename) => text.replace(field, (value) => inList(value, rename));
}

function inList(list: string, { from, to }: Rename): string {
  return list.replace(/(?<![\w.-])[\w-]+/g, (word) => (word === from ? to : word));
}

const nodeSettings = within(unix(/(?<=^[ \t]+(?:nodes?|exitnodes|exitnodes-primary)[ \t]).*/gm));
const mappings = within(unix(/(?<=^[ \t]+map[ \t]+(?:.*,)?node=)[\w-]+/gm));

/** The applied SDN configuration has the same settings as JSON, in which a list may be an object. */
const appliedNetworks: Edit = (text, rename) =>
  parseJson(text) === undefined
    ? text
    : within(/(?<="(?:nodes?|exitnodes|exitnodes-primary)" ?: ?)(?:"[^"]*"|\{[^{}]*\})/g)(text, rename);

export const PVE_REFERENCES: ReadonlyMap<string, Edit> = new Map([
  ["/etc/pve/storage.cfg", nodeSettings],
  ["/etc/pve/jobs.cfg", nodeSettings],
  ["/etc/pve/vzdump.cron", within(/(?<= --?node[ =]'?)[\w-]+/g)],
  ["/etc/pve/user.cfg", within(unix(/(?<=^acl:[01]:(?:[^:\n]*,)?\/nodes\/)[\w-]+/gm))],
  ["/etc/pve/notifications.cfg", within(unix(/(?<=^[ \t]+match-field[ \t]+(?:exact:)?hostname=).*/gm))],
  ["/etc/pve/mapping/pci.cfg", mappings],
  ["/etc/pve/mapping/usb.cfg", mappings],
  ["/etc/pve/mapping/directory.cfg", mappings],
  ["/etc/pve/ha/groups.cfg", nodeSettings],
  ["/etc/pve/sdn/zones.cfg", nodeSettings],
  ["/etc/pve/sdn/controllers.cfg", nodeSettings],
  ["/etc/pve/sdn/.running-config", appliedNetworks],
]);

export const LOCAL_REFERENCES: ReadonlyMap<string, Edit> = new Map([
  ["/etc/postfix/main.cf", within(unix(/(?<=^myhostname[ \t]*=[ \t]*)[\w-]+/gm))],
  // When a node is removed, the keys with its name are revoked. The old name now belongs to another node.
  ["/root/.ssh/id_rsa.pub", within(unix(/(?<= root@)[\w-]+$/gm))],
]);

/** Changes the first label of a name such as pve.example.com. */
export function renamedHostname(name: string, { from, to }: Rename): string {
  return name.replace(/^[\w-]+/, (label) => (label.toLowerCase() === from.toLowerCase() ? to : label));
}
