import { z } from "zod";
import type { Cluster } from "../../cluster/cluster.ts";
import { readConflicts, savedFiles } from "../../config-merge/conflicts.ts";
import { withoutTaskLock } from "../../config-merge/guest-config.ts";
import { guestOf } from "../../config-merge/paths.ts";
import { UserError } from "../../errors.ts";
import { parseJson } from "../../host/json.ts";
import { jobFilesIn } from "../../pve/files/job-files.ts";
import { type PveFiles, readGuestNumbers, readPveFile } from "../../pve/files/pve-files.ts";
import { parseSections, type Section, setting } from "../../pve/files/section-file.ts";
import { configPath, type GuestId, readConfigFiles } from "../../pve/guests/guest.ts";
import { parseVolume, renumberVolume, volumesOf } from "../../pve/guests/renumber-config.ts";
import { isShared, listVolumes, storageOf } from "../../pve/guests/storage.ts";
import { lowestVmid, NO_VMID_LEFT, readVmidRules } from "../../pve/guests/vmids.ts";
import { listRunning } from "../../pve/membership.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { isSetAside } from "../../quorum/splits/set-aside.ts";
import type { Conflict } from "../../state/records/conflicts.ts";
import { readStorages } from "../import/guest-facts.ts";

/** A guest that is not in /etc/pve, because another guest has its VMID. */
interface Unlisted {
  readonly conflict: Conflict;
  /** The name of its node. */
  readonly home: string;
  readonly node: PveNode;
  /** The nodes to which it was replicated. */
  readonly targets: ReadonlyMap<string, PveNode>;
  readonly tool: GuestId["tool"];
  readonly from: number;
  readonly config: string;
  /** The files of its side that referred to it. */
  readonly references: PveFiles;
  /** The IDs of the volumes that have its VMID in their names. */
  readonly volumes: readonly string[];
  readonly storages: readonly Section[];
}

export interface Duplicate extends Unlisted {
  readonly to: number;
  readonly mustStart: boolean;
  /** An earlier run has renamed its disks and created its configuration. */
  readonly isRenamed: boolean;
}

/** Throws E_NOTHING_TO_RECOVER, E_MEMBER_UNREACHED or E_RENUMBER. */
export async function readDuplicate(cluster: Cluster, vmid: string): Promise<Duplicate> {
  const guest = await readUnlisted(cluster, vmid);
  const { conflict, node, home, tool, from, config, volumes } = guest;
  const { to: chosen, mustStart: wasRunning = false } = conflict.duplicate ?? {};
  const there = chosen && (await readPveFile(node, configPath({ id: `${chosen}`, tool }, home)));
  if (chosen && there === placeholderFor(from))
    return { ...guest, to: chosen, mustStart: wasRunning, isRenamed: false };
  const stored = await readStored(guest, new Map([[home, node]]));
  // If the disks still have their names, somebody else has taken the chosen VMID since.
  if (
    chosen &&
    there &&
    (volumes.length > 0
      ? volumes.every((id) => !stored.includes(id) && there.includes(renumberVolume(id, from, chosen)))
      : there === config)
  )
    return { ...guest, to: chosen, mustStart: wasRunning, isRenamed: true };
  await assertSoleUser(guest);
  const disks = [...stored, ...(await readStored(guest, guest.targets))];
  const taken = new Set([
    ...[...(await readGuestNumbers(node)).keys()].map(Number),
    ...disks.map((id) => parseVolume(id)?.owner),
  ]);
  const to = lowestVmid(await readVmidRules(node), (id) => taken.has(id), from + 1);
  if (to === undefined)
    throw new UserError("E_RENUMBER", `there is no free VMID for the second guest ${from}`, NO_VMID_LEFT);
  return {
    ...guest,
    to,
    mustStart: wasRunning || (await listRunning(node)).includes(vmid),
    isRenamed: false,
  };
}

async function readUnlisted(cluster: Cluster, vmid: string): Promise<Unlisted> {
  const { here } = cluster;
  const conflict = (await readConflicts(here)).find(
    ({ path, duplicate }) => duplicate && guestOf(path)?.id === vmid,
  );
  const home = conflict && guestOf(conflict.path)?.node;
  if (!conflict || !home) {
    throw new UserError("E_NOTHING_TO_RECOVER", `no second guest has the VMID ${vmid}`, {
      likely: "it has already been renumbered, or this is not its VMID",
      fix: "tailmox doctor shows each conflict with its command",
    });
  }
  // Putting those changes back later would bring the guest back under its old VMID.
  if (await isSetAside(await cluster.node(home), vmid)) {
    throw new UserError("E_RECOVER", `the second guest ${vmid} is among the changes that were set aside`, {
      likely: "it may need a storage or a user that only those changes have",
      fix: "first run tailmox recover --put-back or tailmox recover --dismiss changes, then this command again",
    });
  }
  const files = savedFiles(conflict);
  const config = await readPveFile(here, files.discarded);
  const references = z
    .record(z.string(), z.string())
    .safeParse(parseJson((await readPveFile(here, files.references)) ?? "")).data;
  if (!config || !references) {
    throw new UserError(
      "E_STATE_FILE",
      `${config ? files.references : files.discarded} is missing or damaged`,
      {
        likely: "it was edited or deleted by hand",
        fix: `restore the file, or give the guest up: tailmox recover --dismiss ${conflict.id}`,
      },
    );
  }
  const { members } = await cluster.status();
  const jobs = parseSections(jobFilesIn(Object.entries(references))).filter(({ id }) =>
    id.startsWith(`${vmid}-`),
  );
  const targets = members
    .map(({ name }) => name)
    .filter((name) => jobs.some((job) => setting(job, "target") === name));
  return {
    conflict,
    home,
    node: await cluster.node(home),
    targets: await cluster.nodes(targets),
    tool: /\/lxc\/\d+\.conf$/.test(conflict.path) ? "pct" : "qm",
    from: Number(vmid),
    config: withoutTaskLock(config, undefined),
    references: new Map(Object.entries(references)),
    volumes: volumesOf(config).flatMap(({ id, owner }) => (owner === Number(vmid) ? id : [])),
    storages: await readStorages(here),
  };
}

/** All volumes that these nodes have on the guest's storages. A target need not have every storage. */
async function readStored(guest: Unlisted, nodes: Unlisted["targets"]): Promise<string[]> {
  const stored: string[] = [];
  for (const storage of new Set(guest.volumes.flatMap((id) => parseVolume(id)?.storage ?? []))) {
    for (const [name, node] of nodes) {
      const listed = await listVolumes(node, name, storage);
      if (typeof listed !== "string") stored.push(...listed);
      else if (node === guest.node)
        throw cannotRenumber(guest, `the storage ${storage} cannot be listed (${listed})`);
    }
  }
  return stored;
}

/** The process and the disks are only known by their VMID, so no listed guest may have a claim to them. */
async function assertSoleUser(guest: Unlisted): Promise<void> {
  const { node, home, from, volumes, storages } = guest;
  const owner = (await readGuestNumbers(node)).get(`${from}`);
  if (owner === home) {
    throw new UserError("E_RENUMBER", `both guests with the VMID ${from} are on ${home}`, {
      likely: "the listed one has been moved there, and tailmox cannot tell their processes and disks apart",
      fix: `move it to another node with tailmox migrate ${from} NODE, then run the same command again`,
    });
  }
  const shared = volumes.filter((id) =>
    storages.some((one) => one === storageOf(storages, id) && isShared(one)),
  );
  for (const name of new Set([home, owner ?? home])) {
    const reachable = name === home ? volumes : shared;
    for (const { id, text } of await readConfigFiles(node, name)) {
      const used = reachable.find((volid) =>
        volumesOf(text).some((one) => `${one.id}/`.startsWith(`${volid}/`)),
      );
      if (used) throw cannotRenumber(guest, `guest ${id} on ${name} also uses ${used}`);
    }
  }
}

/** This configuration reserves the new VMID while the disks are renamed. */
export function placeholderFor(from: number): string {
  return `#"tailmox recover --renumber ${from}" is giving this number to a guest\nlock: create\n`;
}

export function cannotRenumber({ from, home }: Unlisted, likely: string): UserError {
  return new UserError("E_RENUMBER", `the second guest ${from} on ${home} could not be renumbered`, {
    likely,
    fix: "fix the cause, then run the same command again. If its disks cannot be renamed, see tailmox help recovery",
  });
}
