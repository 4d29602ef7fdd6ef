import { unix } from "../../host/unix-text.ts";
import { THIN_JOBS_FILE, ZFS_JOBS_FILE } from "../../pve/files/job-files.ts";
import {
  changedSections,
  editSections,
  listOf,
  type Section,
  type SectionEdit,
  setting,
} from "../../pve/files/section-file.ts";
import { avoidsNodes } from "../../pve/ha/rules.ts";
import { guestOfJob } from "../../pve/replication/jobs.ts";
import type { Parting } from "../shared-steps.ts";

/** A file of /etc/pve whose entries can name a node or its guests. */
export interface ConfigFile {
  readonly path: string;
  /** What a plan calls one of its entries. */
  readonly what: string;
  readonly edit: (section: Section, parting: Parting) => SectionEdit;
}

/**
 * `pvecm delnode` leaves the entries of these files behind (docs/dev/facts/proxmox.md#removing-a-node). They are edited in
 * this order.
 */
export const HA_FILES: readonly ConfigFile[] = [
  { path: "/etc/pve/ha/rules.cfg", what: "HA rule", edit: haRule },
  { path: "/etc/pve/ha/resources.cfg", what: "HA resource", edit: haResource },
  { path: "/etc/pve/ha/groups.cfg", what: "HA group", edit: haGroup },
];

export const BACKUP_AND_STORAGE_FILES: readonly ConfigFile[] = [
  { path: "/etc/pve/jobs.cfg", what: "backup job", edit: backupJob },
  { path: "/etc/pve/storage.cfg", what: "storage", edit: storage },
];

export const JOB_FILES: readonly ConfigFile[] = [
  ...[ZFS_JOBS_FILE, THIN_JOBS_FILE].map((path) => ({ path, what: "replication job", edit: replicationJob })),
  ...BACKUP_AND_STORAGE_FILES,
];

/** Returns the same text if it does not refer to the node. */
export function withoutNode(text: string, { edit }: ConfigFile, parting: Parting): string {
  return editSections(text, (section) => edit(section, parting));
}

/** The IDs of the HA resources that go, such as "vm:100". */
export function partingResources(text: string, parting: Parting): string[] {
  const left = editSections(text, (section) => haResource(section, parting));
  return changedSections(text, left).map(({ type, id }) => `${type}:${id}`);
}

/** Names the entries that differ, such as "replication job 300-0". */
export function changedEntries({ path, what }: ConfigFile, before: string, after: string): string[] {
  return changedSections(before, after).map(({ type, id }) =>
    path.endsWith("/resources.cfg") ? `${what} ${type}:${id}` : `${what} ${id}`,
  );
}

function haResource({ type, id }: Section, { outOfHa }: Parting): SectionEdit {
  return (type === "vm" || type === "ct") && outOfHa.has(id) ? undefined : {};
}

/** A node in a rule may be followed by a priority, as in "pve1:2". */
function haRule(section: Section, { node, outOfHa, remaining }: Parting): SectionEdit {
  const resources = listOf(setting(section, "resources"));
  const staying = resources.filter((sid) => !outOfHa.has(sid.replace(/^\w+:/, "")));
  // An affinity rule between guests needs at least two of them.
  if (staying.length < (section.type === "resource-affinity" ? 2 : 1)) return undefined;
  const nodes = listOf(setting(section, "nodes"));
  const others = withoutName(nodes, node);
  if (nodes.length > 0 && others.length === 0) return undefined;
  // Like a rule that has lost its last node, one that avoids all remaining nodes is invalid.
  if (avoidsNodes(section) && remaining?.every((name) => others.includes(name))) return undefined;
  return { ...changed("resources", resources, staying), ...changed("nodes", nodes, others) };
}

/**
 * A group that would become empty is left as it is, because resources may name it. HA then treats it as having no
 * preference.
 */
function haGroup(section: Section, { node }: Parting): SectionEdit {
  const nodes = listOf(setting(section, "nodes"));
  const others = withoutName(nodes, node);
  return others.length === 0 ? {} : changed("nodes", nodes, others);
}

/** If a guest is now on its job's target, Proxmox would reverse the job and replicate to the removed node. */
export function replicationJob(section: Section, { node, gone, homes }: Parting): SectionEdit {
  const guest = guestOfJob(section.id);
  const target = setting(section, "target");
  return gone.has(guest) || target === node || target === homes.get(guest) ? undefined : {};
}

/** A job for particular guests follows them. A job for all guests of the node has nothing left to do. */
function backupJob(section: Section, { node, gone }: Parting): SectionEdit {
  if (section.type !== "vzdump") return {};
  const guests = listOf(setting(section, "vmid"));
  const staying = guests.filter((id) => !gone.has(id));
  const isOfNode = setting(section, "node") === node;
  if (guests.length > 0 ? staying.length === 0 : isOfNode) return undefined;
  return { ...changed("vmid", guests, staying), ...(isOfNode && { node: null }) };
}

/** A storage that only this node had is deleted, because without a node list every node would look for it. */
function storage(section: Section, { node }: Parting): SectionEdit {
  const nodes = listOf(setting(section, "nodes"));
  const others = withoutName(nodes, node);
  if (nodes.length > 0 && others.length === 0) return undefined;
  return changed("nodes", nodes, others);
}

function withoutName(nodes: readonly string[], name: string): string[] {
  return nodes.filter((each) => each.replace(unix(/:.*/), "") !== name);
}

function changed(key: string, before: readonly string[], after: readonly string[]): Record<string, string> {
  return before.length === after.length ? {} : { [key]: after.join(",") };
}
