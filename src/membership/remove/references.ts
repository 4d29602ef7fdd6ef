import {
  changedSections,
  editSections,
  listOf,
  type Section,
  type SectionEdit,
  setting,
} from "../../pve/files/section-file.ts";

/** A node that is in the cluster no longer, and what became of the guests. */
export interface Parting {
  readonly node: string;
  /** Guests that the cluster does not have any more. */
  readonly gone: ReadonlySet<string>;
  /** On which member each other guest is. */
  readonly homes: ReadonlyMap<string, string>;
  /** Guests that HA is not to look after any more. */
  readonly outOfHa: ReadonlySet<string>;
}

/** A file of /etc/pve in which a node or its guests stand, and Proxmox's own lock for it. */
export interface ConfigFile {
  readonly path: string;
  readonly lock: string;
  /** What its entries are called. */
  readonly what: string;
  readonly edit: (section: Section, parting: Parting) => SectionEdit;
}

/**
 * What names a node or its guests, in the order in which it is taken out. It is what `pvecm delnode` leaves behind:
 * docs/facts/proxmox.md#removing-a-node.
 */
export const HA_FILES: readonly ConfigFile[] = [
  { path: "/etc/pve/ha/rules.cfg", lock: "domain-ha", what: "HA rule", edit: haRule },
  { path: "/etc/pve/ha/resources.cfg", lock: "domain-ha", what: "HA resource", edit: haResource },
  { path: "/etc/pve/ha/groups.cfg", lock: "domain-ha", what: "HA group", edit: haGroup },
];

export const JOB_FILES: readonly ConfigFile[] = [
  {
    path: "/etc/pve/replication.cfg",
    lock: "file-replication_cfg",
    what: "replication job",
    edit: replicationJob,
  },
  { path: "/etc/pve/jobs.cfg", lock: "file-jobs_cfg", what: "backup job", edit: backupJob },
  { path: "/etc/pve/storage.cfg", lock: "file-storage_cfg", what: "storage", edit: storage },
];

/** The text of one of these files without the node; the same text where nothing of it stands there. */
export function withoutNode(text: string, { edit }: ConfigFile, parting: Parting): string {
  return editSections(text, (section) => edit(section, parting));
}

/** Which entries differ, such as "replication job 300-0". */
export function changedEntries({ path, what }: ConfigFile, before: string, after: string): string[] {
  return changedSections(before, after).map(({ type, id }) =>
    path.endsWith("/resources.cfg") ? `${what} ${type}:${id}` : `${what} ${id}`,
  );
}

function haResource({ type, id }: Section, { outOfHa }: Parting): SectionEdit {
  return (type === "vm" || type === "ct") && outOfHa.has(id) ? undefined : {};
}

/** Nodes may have a priority behind them: "pve1:2". */
function haRule(section: Section, { node, outOfHa }: Parting): SectionEdit {
  const resources = listOf(setting(section, "resources"));
  const staying = resources.filter((sid) => !outOfHa.has(sid.replace(/^\w+:/, "")));
  // A rule about the distance of guests needs two of them.
  if (staying.length < (section.type === "resource-affinity" ? 2 : 1)) return undefined;
  const nodes = listOf(setting(section, "nodes"));
  const others = withoutName(nodes, node);
  if (nodes.length > 0 && others.length === 0) return undefined;
  return { ...changed("resources", resources, staying), ...changed("nodes", nodes, others) };
}

/** One without nodes stays: resources may name it, and HA takes it for one without a wish. */
function haGroup(section: Section, { node }: Parting): SectionEdit {
  const nodes = listOf(setting(section, "nodes"));
  const others = withoutName(nodes, node);
  return others.length === 0 ? {} : changed("nodes", nodes, others);
}

/** A guest that lives now where its copies went would be copied back to the node, as Proxmox turns such a job round. */
function replicationJob(section: Section, { node, gone, homes }: Parting): SectionEdit {
  const guest = section.id.replace(/-\d+$/, "");
  const target = setting(section, "target");
  return gone.has(guest) || target === node || target === homes.get(guest) ? undefined : {};
}

/** A job for some guests follows them; one for all of the node's guests has nothing left to do. */
function backupJob(section: Section, { node, gone }: Parting): SectionEdit {
  if (section.type !== "vzdump") return {};
  const guests = listOf(setting(section, "vmid"));
  const staying = guests.filter((id) => !gone.has(id));
  const isOfNode = setting(section, "node") === node;
  if (guests.length > 0 ? staying.length === 0 : isOfNode) return undefined;
  return { ...changed("vmid", guests, staying), ...(isOfNode && { node: null }) };
}

/** One that only the node had goes: without its list all members would look for it. */
function storage(section: Section, { node }: Parting): SectionEdit {
  const nodes = listOf(setting(section, "nodes"));
  const others = withoutName(nodes, node);
  if (nodes.length > 0 && others.length === 0) return undefined;
  return changed("nodes", nodes, others);
}

function withoutName(nodes: readonly string[], name: string): string[] {
  return nodes.filter((each) => each.replace(/:.*/, "") !== name);
}

function changed(key: string, before: readonly string[], after: readonly string[]): Record<string, string> {
  return before.length === after.length ? {} : { [key]: after.join(",") };
}
