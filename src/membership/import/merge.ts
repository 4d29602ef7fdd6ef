import { applyPatch, structuredPatch } from "diff";
import { counted, formatGuests } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { unix } from "../../host/unix-text.ts";
import type { PveFiles } from "../../pve/files/pve-files.ts";
import { parseSections, putSections } from "../../pve/files/section-file.ts";
import type { PveChange } from "../../pve/files/write.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { type GuestId, relativeConfigPath } from "../../pve/guests/guest.ts";
import { withStorageIds } from "../../pve/guests/storage-names.ts";
import { withoutTakenUid } from "../../pve/guests/taken-uids.ts";
import { USED_VMIDS, withUsedVmids } from "../../pve/guests/vmids.ts";
import { importedHostFirewall, isFirewallOn, mergeFirewall, withFirewallNames } from "./firewall-settings.ts";
import { named, type PlanLines } from "./format.ts";
import { mergeJobs, oldJobs } from "./jobs.ts";
import { mergeLogins } from "./logins.ts";
import { clusterWideSettings, datacenterOptions } from "./not-imported.ts";
import { KINDS, type UserFiles } from "./people.ts";
import { mergeRealms } from "./realms.ts";
import type { CommonStorages } from "./retention.ts";
import type { SeenServers } from "./same-storage.ts";
import { mergeNetworks } from "./sdn.ts";
import { addSections, idsOf, mergeMappings } from "./sections.ts";
import { mergeStorages } from "./storages.ts";
import { mergeUsers } from "./users.ts";

export interface Guest extends GuestId {
  readonly name: string;
}

/** The result of merging a joining host's /etc/pve into the cluster's. */
export interface Merge extends PlanLines {
  /** The changes to the cluster's files, in groups that must be written in this order. */
  readonly changes: readonly (readonly PveChange[])[];
  readonly guests: readonly Guest[];
  /** Maps the ID of each storage on the host to its ID in the cluster. */
  readonly storages: ReadonlyMap<string, string>;
  /** Sentences for the plan about logins that change, and the protections of logins that the join would remove. */
  readonly logins: readonly string[];
  readonly weakened: readonly string[];
  /** It is set if only one side has its firewall enabled. The cluster's setting applies, and these guests have rules. */
  readonly firewall: { readonly on: boolean; readonly guests: readonly string[] } | undefined;
  /** What cannot be imported and therefore prevents the join. */
  readonly obstacles: readonly string[];
}

interface Joining {
  readonly node: string;
  /** The cluster's nodes before the join. */
  readonly members: readonly string[];
  /** The account names in the host's /etc/passwd. */
  readonly accounts?: ReadonlySet<string>;
  /** The cluster's files from when this host left it, if it was a node of this cluster before. */
  readonly before?: PveFiles | undefined;
  /** The result of probing the storage servers. Without it, no two private addresses count as the same server. */
  readonly seen?: SeenServers | undefined;
  /** The uids of the cluster's guests. */
  readonly uids?: ReadonlySet<string>;
  /** The VMIDs of the cluster's guests. */
  readonly numbers?: readonly string[];
  /** The texts of /etc/vzdump.conf on the host and on a node. */
  readonly defaults?: { readonly own: string; readonly theirs: string };
  readonly common?: CommonStorages | undefined;
}

/**
 * Merges a host's configuration into a cluster's. What only the host has is added for that host alone. If both use a
 * name, the cluster's object keeps it. Cluster-wide settings stay as they are, and differences are reported
 * (docs/dev/facts/proxmox.md#joining-with-guests).
 */
export function mergePve(
  host: PveFiles,
  cluster: PveFiles,
  { node, members, accounts = new Set(), before, seen, uids = new Set(), ...backups }: Joining,
): Merge {
  const { numbers = [], defaults, common } = backups;
  const own = sinceLeaving(host, cluster, before);
  const after = new Map<string, string>();
  const comes: string[] = [];
  const renamed: string[] = [];
  const holds: string[] = [];
  const left: string[] = [];
  const report = (lines: Partial<PlanLines>) => {
    comes.push(...(lines.comes ?? []));
    renamed.push(...(lines.renamed ?? []));
    holds.push(...(lines.holds ?? []));
    left.push(...(lines.left ?? []));
  };
  const mine = (path: string) => own.get(path) ?? "";
  const theirs = (path: string) => after.get(path) ?? cluster.get(path) ?? "";
  const put = (path: string, text: string | undefined) => {
    if (text !== undefined && text !== theirs(path)) after.set(path, text);
  };
  const guests = guestsOf(own, node);

  const storages = mergeStorages(own, cluster, {
    ...{ node, members, seen },
    before: before?.get("storage.cfg"),
    defaults: defaults?.own,
  });
  put("storage.cfg", storages.text);
  for (const [path, text] of storages.secrets) put(path, text);
  comes.push(...named("storage", storages.added));
  report(storages);

  const add = (path: string, what: string) => {
    const merged = addSections(mine(path), theirs(path), { what });
    put(path, merged.text);
    report(merged);
  };

  const realms = mergeRealms(mine("domains.cfg"), theirs("domains.cfg"), before?.get("domains.cfg"));
  put("domains.cfg", realms.text);
  comes.push(...named("authentication realm", realms.added));
  report(realms);
  // Proxmox still reads the directory in which earlier versions kept these passwords.
  for (const id of realms.added)
    put(`priv/realm/${id}.pw`, own.get(`priv/realm/${id}.pw`) ?? own.get(`priv/ldap/${id}.pw`));

  const users = mergeUsers(userFiles(mine), userFiles(theirs), {
    node,
    guests: new Set(guests.map(({ id }) => id)),
    storages: new Map(storages.added.map((id) => [id, storages.ids.get(id) ?? id])),
    sameRealms: realms.same,
    otherRealms: realms.others,
    accounts,
    before: before?.get("user.cfg"),
  });
  const logins = mergeLogins(own, cluster, users, before, clock.now() / 1000);
  put("user.cfg", logins.users);
  put("priv/shadow.cfg", users.passwords);
  put("priv/token.cfg", users.tokens);
  put("priv/tfa.cfg", logins.secondFactors);
  for (const [kind, all] of Map.groupBy(users.added, (one) => one))
    comes.push(counted(all.length, KINDS[kind] ?? kind));
  report(users);
  for (const [old, now] of users.pools) if (old !== now) renamed.push(`pool "${old}" becomes "${now}"`);
  report(logins);

  const old = oldJobs(mine("vzdump.cron"));
  report(old);
  const sideOf = (files: PveFiles, side: keyof CommonStorages) => ({
    storages: parseSections(files.get("storage.cfg") ?? ""),
    defaults: defaults?.[side] ?? "",
    common: common?.[side] ?? new Set<string>(),
  });
  const jobs = mergeJobs(
    {
      ...sideOf(own, "own"),
      jobs: putSections(mine("jobs.cfg"), old.jobs),
      guests: guests.map(({ id }) => id),
    },
    { ...sideOf(cluster, "theirs"), jobs: theirs("jobs.cfg"), cron: theirs("vzdump.cron"), guests: numbers },
    { node, members, storages, pools: users.pools, users: logins.users },
  );
  put("vzdump.cron", jobs.cron);
  put("jobs.cfg", jobs.text);
  if (jobs.added > 0) comes.push(counted(jobs.added, "backup job"));
  report(jobs);
  for (const path of ["mapping/pci.cfg", "mapping/usb.cfg", "mapping/directory.cfg"]) {
    const devices = mergeMappings(mine(path), theirs(path), node);
    put(path, devices.text);
    comes.push(...named("mapped device", devices.added));
    left.push(...named("mapped device", devices.others).map((label) => `${label}: no entry is for ${node}`));
  }
  const firewall = mergeFirewall(mine("firewall/cluster.fw"), theirs("firewall/cluster.fw"), node);
  put("firewall/cluster.fw", firewall.text);
  report(firewall);
  const withNames = (rules: string) => withFirewallNames(rules, firewall.names);
  const networks = mergeNetworks(mine, theirs, { node, withNames });
  for (const [path, text] of networks.files) put(path, text);
  report(networks);
  add("virtual-guest/cpu-models.conf", "CPU model");
  add("priv/acme/plugins.cfg", "ACME plugin");
  for (const path of own.keys()) {
    if (!path.startsWith("priv/acme/") || path.endsWith(".cfg")) continue;
    const account = `ACME account "${path.slice("priv/acme/".length)}"`;
    if (!cluster.has(path)) {
      put(path, own.get(path));
      comes.push(account);
    } else if (cluster.get(path) !== own.get(path))
      left.push(`${account}: the cluster has a different one with the same name`);
  }

  const home = `nodes/${node}/`;
  for (const file of ["config", "pveproxy-ssl.pem", "pveproxy-ssl.key"])
    put(home + file, own.get(home + file));
  const hostRules = importedHostFirewall(mine(`${home}host.fw`), firewall);
  if (hostRules !== "") put(`${home}host.fw`, hostRules);
  const withRules: string[] = [];
  for (const { id, tool } of guests) {
    const path = relativeConfigPath({ id, tool }, node);
    put(path, withoutTakenUid(withStorageIds(mine(path), storages.ids), uids));
    const rules = own.get(`firewall/${id}.fw`);
    if (rules === undefined) continue;
    put(`firewall/${id}.fw`, withNames(rules));
    if (isFirewallOn(rules)) withRules.push(id);
  }
  // The host's backups still have its former VMIDs.
  if (own.has(USED_VMIDS) || cluster.has(USED_VMIDS))
    put(USED_VMIDS, withUsedVmids(theirs(USED_VMIDS), mine(USED_VMIDS), ...guests.map(({ id }) => id)));
  left.push(...clusterWideSettings(own, cluster));
  if (datacenterOptions(cluster).has("http_proxy") && !datacenterOptions(own).has("http_proxy"))
    holds.push("this host downloads through the cluster's HTTP proxy");
  return {
    changes: inOrder(after, cluster),
    guests,
    storages: storages.ids,
    comes,
    renamed,
    holds,
    left,
    logins: logins.logins,
    weakened: logins.weakened,
    firewall:
      firewall.on.here === firewall.on.there ? undefined : { on: firewall.on.there, guests: withRules },
    obstacles: [
      ...named("HA resource", idsOf(parseSections(mine("ha/resources.cfg")))),
      ...named("replication job", idsOf(parseSections(mine("replication.cfg")))),
    ],
  };
}

/** The cluster-wide files of which a leaving host takes a full copy. */
const FOR_ALL = unix(
  /^(?:(?:datacenter|domains|notifications|status)\.cfg|firewall\/cluster\.fw|sdn\/.*|virtual-guest\/cpu-models\.conf)$/,
);

/**
 * For a host that rejoins, replaces each cluster-wide file that it has not changed since leaving with the cluster's
 * current one, so that the old copy is not imported.
 */
function sinceLeaving(own: PveFiles, cluster: PveFiles, before: PveFiles | undefined): PveFiles {
  if (!before) return own;
  return new Map(
    [...own].flatMap(([path, text]): [string, string][] => {
      const now = FOR_ALL.test(path) && before.get(path) === text ? cluster.get(path) : text;
      return now === undefined ? [] : [[path, now]];
    }),
  );
}

/** The cluster's files as they would be if the changes of an interrupted join were reverted. */
export function withoutChanges(files: PveFiles, changes: readonly PveChange[]): PveFiles {
  const before = new Map(files);
  for (const { path, was, is } of changes) {
    const now = files.get(path);
    if (now === is && was === undefined) before.delete(path);
    else if (now === is && was !== undefined) before.set(path, was);
    else if (now !== undefined && is !== undefined && was !== undefined) {
      // The file has changed since, so the import is reverted as a patch.
      const back = applyPatch(now, structuredPatch(path, path, is, was, "", "", { context: 1 }));
      if (back !== false) before.set(path, back);
    }
  }
  return before;
}

/** Returns a text such as "guests 100, 103", or undefined if there are none. */
export function guestList(ids: readonly string[]): string | undefined {
  return ids.length === 0 ? undefined : formatGuests(ids);
}

/** A node's VMs and containers, by ascending VMID. */
export function guestsOf(files: PveFiles, node: string): Guest[] {
  const guests = [...files].flatMap(([path, text]): Guest[] => {
    const [, owner, folder, id] = /^nodes\/([^/]+)\/(qemu-server|lxc)\/(\d+)\.conf$/.exec(path) ?? [];
    if (owner !== node || id === undefined) return [];
    const { name = "" } = parseGuestConfig(text);
    return [{ id, tool: folder === "lxc" ? "pct" : "qm", name }];
  });
  return guests.sort((a, b) => Number(a.id) - Number(b.id));
}

function userFiles(text: (path: string) => string): UserFiles {
  return {
    users: text("user.cfg"),
    passwords: text("priv/shadow.cfg"),
    tokens: text("priv/token.cfg"),
  };
}

/**
 * Guests are written first, which reserves their VMIDs, then secrets, then storages, then the rest
 * (docs/dev/facts/proxmox.md#joining-with-guests).
 */
function inOrder(after: ReadonlyMap<string, string>, cluster: PveFiles): PveChange[][] {
  const rank = (path: string) => {
    if (/^nodes\/[^/]+\/(qemu-server|lxc)\//.test(path)) return 0;
    if (path.startsWith("priv/")) return 1;
    return path === "storage.cfg" ? 2 : 3;
  };
  const groups: PveChange[][] = [[], [], [], []];
  for (const [path, is] of after) groups[rank(path)]?.push({ path, was: cluster.get(path), is });
  return groups.filter((group) => group.length > 0);
}
