import { z } from "zod";
import { reasonOf, UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { PROXMOX_MS, pveshGet } from "../../pve/ask.ts";
import { isOn, listOf, parseSections, type Section, setting } from "../../pve/files/section-file.ts";

type GuestKind = "qemu-server" | "lxc";

/** A guest whose configuration lies in the folder of a node that is off. */
export interface StrandedGuest {
  readonly id: string;
  readonly kind: GuestKind;
  /** Its own name; "" where it has none. */
  readonly name: string;
  /** A member that has all of its disks; undefined where none has. */
  readonly home: string | undefined;
  /** They are copies that replication made, and not the disks themselves. */
  readonly copied: boolean;
  /** When its home's copy was made, in seconds since 1970; undefined where that is not known. */
  readonly copiedAt: number | undefined;
  /** Other members that it was copied to, whose copies may be newer: they did not tell. */
  readonly uncompared: readonly string[];
  /** Its disks that no member has. */
  readonly missing: readonly string[];
}

/** Members by name, or why they cannot be asked for their volumes; of equals the first gets the guest. */
type Members = ReadonlyMap<string, Reader | string>;

/**
 * Where the guests of a dead node can live on. A disk counts where its storage is one for all, or replication copied
 * the guest there, and only where the volume is seen: a name alone may be a leftover of another time. Throws
 * E_COMMAND_FAILED where a member that may have the disks does not say: silence must not cost a guest.
 */
export async function strandedGuests(here: Reader, node: string, members: Members): Promise<StrandedGuest[]> {
  const [storages = "", jobs = ""] = await Promise.all(
    ["/etc/pve/storage.cfg", "/etc/pve/replication.cfg"].map((path) => here.text(path)),
  );
  const known = { storages: parseSections(storages), jobs: parseSections(jobs), volumes: lister(members) };
  const kinds = ["qemu-server", "lxc"] as const;
  const found = kinds.map(async (kind) => {
    const folder = `/etc/pve/nodes/${node}/${kind}`;
    const ids = (await here.list(folder)).flatMap((file) => /^(\d+)\.conf$/.exec(file)?.[1] ?? []);
    const texts = ids.map(async (id) => ({
      id,
      kind,
      text: (await here.text(`${folder}/${id}.conf`)) ?? "",
    }));
    return Promise.all(texts);
  });
  const guests = (await Promise.all(found)).flat();
  return Promise.all(
    guests.map(async ({ id, kind, text }) => {
      const name = /^(?:name|hostname):[ \t]*(\S+)/m.exec(text.split(/^\[/m)[0] ?? "")?.[1] ?? "";
      return { id, kind, name, ...(await homeOf({ id, disks: disksOf(text) }, members, known)) };
    }),
  );
}

/**
 * The volumes that a guest cannot start without; a CD and what cloud-init makes anew are none of them. A path of the host
 * is none either where it is marked as shared: Proxmox then takes it for there on all nodes.
 */
export function disksOf(text: string): string[] {
  const lines = (text.split(/^\[/m)[0] ?? "").matchAll(
    /^(?:(?:scsi|virtio|sata|ide|efidisk|tpmstate|mp)\d+|rootfs):[ \t]*(\S+)/gm,
  );
  return [...lines].flatMap(([, value = ""]) => {
    const [first = "", ...options] = value.split(",");
    const volume = first.replace(/^(?:file|volume)=/, "");
    const isEverywhere = volume.startsWith("/") && options.some((option) => SHARED_PATH.test(option));
    return volume === "none" || options.includes("media=cdrom") || isEverywhere ? [] : [volume];
  });
}

/** Disks that a member has not, though it has the guest; none where it does not say. */
export async function absentDisks(member: Reader, node: string, text: string): Promise<string[]> {
  const volumes = lister(new Map([[node, member]]));
  const storages = parseSections((await member.text("/etc/pve/storage.cfg")) ?? "");
  const disks = disksOf(text).filter((disk) => !disk.startsWith("/"));
  const absent = disks.map(async (disk) => {
    const storage = storages.find(({ id }) => id === disk.split(":")[0]);
    if (storage && !isFor(node, storage)) return [disk];
    const there = await volumes(node, disk.split(":")[0] ?? "");
    return typeof there === "string" || there.has(disk) ? [] : [disk];
  });
  return (await Promise.all(absent)).flat();
}

/** As Proxmox reads a boolean (pve-common, PVE::JSONSchema). */
const SHARED_PATH = /^shared=(?:1|on|yes|true)$/i;

interface Known {
  readonly storages: readonly Section[];
  readonly jobs: readonly Section[];
  readonly volumes: (member: string, storage: string) => Promise<Volumes>;
}

/** By volume id, or why the member does not say which it has. */
type Volumes = ReadonlySet<string> | string;

interface Guest {
  readonly id: string;
  readonly disks: readonly string[];
}

/** What one member has of a guest. */
interface Holding extends Pick<StrandedGuest, "copied" | "copiedAt" | "missing"> {
  readonly member: string;
  /** Why it does not say whether it has the missing disks. */
  readonly silent: readonly string[];
}

/** The newest copy wins: replication goes on from the new home, and overwrites all others. */
async function homeOf(
  guest: Guest,
  members: Members,
  known: Known,
): Promise<Omit<StrandedGuest, "id" | "kind" | "name">> {
  const all: Holding[] = [];
  for (const [member, reader] of members) {
    const holding = await holdingOf(guest, member, reader, known);
    all.push(holding);
    if (holding.missing.length === 0 && !holding.copied) break;
  }
  const [best, ...others] = all.toSorted(
    (a, b) => a.missing.length - b.missing.length || (b.copiedAt ?? 0) - (a.copiedAt ?? 0),
  );
  if (best?.missing.length === 0) {
    const mayBeNewer = ({ member, missing, silent, copiedAt }: Holding) =>
      isCopiedTo(member, guest, known) && (missing.length === 0 ? copiedAt === undefined : silent.length > 0);
    const uncompared = best.copied ? others.filter(mayBeNewer).map(({ member }) => member) : [];
    return { home: best.member, copied: best.copied, copiedAt: best.copiedAt, uncompared, missing: [] };
  }
  const silent = all.flatMap((holding) => holding.silent);
  if (silent.length > 0) throw unknownDisks(guest.id, [...new Set(silent)]);
  const missing = best?.missing ?? guest.disks;
  return { home: undefined, copied: false, copiedAt: undefined, uncompared: [], missing };
}

async function holdingOf(
  guest: Guest,
  member: string,
  reader: Reader | string,
  known: Known,
): Promise<Holding> {
  const silent: string[] = [];
  const datasets: string[] = [];
  const absent = guest.disks.map(async (disk) => {
    const storage = known.storages.find((one) => one.id === disk.split(":")[0]);
    if (!storage || !isFor(member, storage)) return [disk];
    if (!isShared(storage) && !isCopiedTo(member, guest, known)) return [disk];
    const there = await known.volumes(member, storage.id);
    if (typeof there === "string") silent.push(`${member}, storage ${storage.id}: ${there}`);
    if (typeof there === "string" || !there.has(disk)) return [disk];
    // A linked clone's id has its base before a slash; its dataset has not.
    if (!isShared(storage)) datasets.push(`${setting(storage, "pool") ?? ""}/${disk.split(/[:/]/).at(-1)}`);
    return [];
  });
  const missing = (await Promise.all(absent)).flat();
  const copied = datasets.length > 0;
  const copiedAt = copied && typeof reader !== "string" ? await lastReplication(reader, datasets) : undefined;
  if (copied && copiedAt === undefined && typeof reader !== "string")
    missing.push(...(await unfinished(reader, datasets)));
  return { member, missing, silent, copied, copiedAt };
}

/** Proxmox lists the half of a first copy like any other volume (docs/facts/zfs.md#resuming). */
async function unfinished(reader: Reader, datasets: readonly string[]): Promise<string[]> {
  const list = ["zfs", "list", "-Ho", "name,receive_resume_token", "--", ...datasets] as const;
  const { stdout } = await reader.run(list, { timeoutMs: PROXMOX_MS });
  return [...stdout.matchAll(/^(.+)\t\d+-\S+$/gm)].map(([, dataset = ""]) => dataset);
}

function isCopiedTo(member: string, { id }: Guest, { jobs }: Known): boolean {
  return jobs.some((job) => job.id.replace(/-\d+$/, "") === id && setting(job, "target") === member);
}

/**
 * Of the disk that is furthest behind. By the snapshots, since the jobs' state is on the host that is off
 * (docs/facts/proxmox.md#migration-and-replication).
 */
async function lastReplication(reader: Reader, datasets: readonly string[]): Promise<number | undefined> {
  const list = ["zfs", "list", "-Hp", "-t", "snapshot", "-o", "name,creation", "--", ...datasets] as const;
  const { exitCode, stdout } = await reader.run(list, { timeoutMs: PROXMOX_MS });
  if (exitCode !== 0) return undefined;
  const snapshots = [...stdout.matchAll(/^(.+)@__replicate_\S+\t(\d+)$/gm)];
  const newest = datasets.map((dataset) =>
    Math.max(0, ...snapshots.filter(([, of]) => of === dataset).map(([, , time]) => Number(time))),
  );
  return Math.min(...newest) || undefined;
}

export function isFor(member: string, storage: Section): boolean {
  const nodes = listOf(setting(storage, "nodes"));
  return !isOn(storage, "disable") && (nodes.length === 0 || nodes.includes(member));
}

/** Types that are one and the same on every node, without saying so. */
const SHARED = ["nfs", "cifs", "cephfs", "rbd", "glusterfs", "iscsi", "iscsidirect", "zfs", "pbs"];

export function isShared(storage: Section): boolean {
  return SHARED.includes(storage.type ?? "") || isOn(storage, "shared");
}

/** All volumes of a storage on a member, asked once. */
export function lister(members: Members): Known["volumes"] {
  const asked = new Map<string, Promise<Volumes>>();
  return (member, storage) => {
    const key = `${member} ${storage}`;
    const answer = asked.get(key) ?? listVolumes(members.get(member) ?? "it is offline", member, storage);
    asked.set(key, answer);
    return answer;
  };
}

async function listVolumes(reader: Reader | string, member: string, storage: string): Promise<Volumes> {
  if (typeof reader === "string") return reader;
  const path = `/nodes/${member}/storage/${storage}/content`;
  const volumes = await pveshGet(reader, z.array(z.object({ volid: z.string() })), path).catch(reasonOf);
  return typeof volumes === "string" ? volumes : new Set(volumes.map(({ volid }) => volid));
}

function unknownDisks(id: string, silent: readonly string[]): UserError {
  return new UserError(
    "E_COMMAND_FAILED",
    `cannot determine whether a remaining node has the disks of guest ${id}`,
    {
      likely: silent.join("\n"),
      fix: "try again when the node or storage responds. If the storage is permanently gone, disable it on this node: pvesm set STORAGE --disable 1",
    },
  );
}
