import type { Host } from "../../src/host/host.ts";
import { freedBy } from "../../src/storage-tools/lvm/freed.ts";
import { findLv, listThin } from "../../src/storage-tools/lvm/list.ts";
import { createLv, removeLvs, snapshotLvs, tagLv } from "../../src/storage-tools/lvm/lvm.ts";
import { readPoolStatus } from "../../src/storage-tools/lvm/status.ts";
import { transferLv, unsharedBytes } from "../../src/storage-tools/lvm/transfer.ts";
import { openZfs } from "../../src/storage-tools/zfs/zfs.ts";

/*
 * What the simulator claims about the space in a pool. The same steps run on the simulator and on real ZFS and LVM,
 * which have the last word. All sizes and offsets are in MiB, and each step continues where the previous one ended.
 */

export const MIB = 2 ** 20;
export const DISK_MIB = 128;
/** What the empty pool has free. */
export const POOL_MIB = 96;
export const THIN_POOL = { vg: "pve", name: "small" };
export const ZFS_POOL = "rpool/data";

export type Kind = "thin" | "zfs";

export interface SpaceSubject {
  readonly host: Host;
  /** Writes incompressible data, which depends only on `content` and the offset. Throws if the write fails. */
  write(volume: string, from: number, to: number, content: number): Promise<void>;
  discard(volume: string, from: number, to: number): Promise<void>;
  /** Waits until the pool's figures include everything that has happened. */
  settle(): Promise<void>;
}

interface Pool {
  create(): Promise<void>;
  snapshot(name: string): Promise<void>;
  /** Sends a snapshot of the disk to a replica in the same pool. */
  copy(name: string, base?: string): Promise<void>;
  clone(name: string): Promise<void>;
  /** Takes the name of a snapshot of the disk, "clone" or "replica". */
  remove(name: string): Promise<void>;
  /** "used" is the pool's. The others are what tailmox can ask about single volumes. */
  measure(): Promise<Record<string, number>>;
}

type Actions = Pool & SpaceSubject;
type ByKind<T> = T | Readonly<Record<Kind, T>>;
type Step = readonly [
  title: string,
  used: ByKind<number>,
  act: (on: Actions) => Promise<unknown>,
  fails?: Kind[],
];

const BOTH: Kind[] = ["thin", "zfs"];

const STEPS: readonly Step[] = [
  ["an empty disk takes nothing", 0, (on) => on.create()],
  ["written data takes its size", 16, (on) => on.write("disk", 0, 16, 1)],
  ["overwriting unshared data is free", 16, (on) => on.write("disk", 0, 4, 2)],
  ["a snapshot is free", 16, (on) => on.snapshot("one")],
  ["overwriting shared data takes its size", 20, (on) => on.write("disk", 0, 4, 3)],
  ["overwriting it again is free", 20, (on) => on.write("disk", 0, 4, 4)],
  ["rewriting equal data takes its size too", 24, (on) => on.write("disk", 4, 8, 1)],
  ["a second snapshot is free", 24, (on) => on.snapshot("two")],
  ["discarding shared data frees nothing", 24, (on) => on.discard("disk", 12, 16)],
  ["the disk grows", 32, (on) => on.write("disk", 16, 24, 1)],
  ["discarding unshared data frees it", 28, (on) => on.discard("disk", 20, 24)],
  ["a third snapshot is free", 28, (on) => on.snapshot("three")],
  ["a copy shares nothing with equal data", 44, (on) => on.copy("one")],
  ["only ZFS sends what was rewritten unchanged", { thin: 48, zfs: 52 }, (on) => on.copy("two", "one")],
  ["a sent discard takes nothing", { thin: 52, zfs: 56 }, (on) => on.copy("three", "two")],
  ["deleting the replica frees all of it", 28, (on) => on.remove("replica")],
  ["a clone is free", 28, (on) => on.clone("three")],
  ["its writes take their size", 32, (on) => on.write("clone", 0, 4, 5)],
  ["deleting it frees only those", 28, (on) => on.remove("clone")],
  ["a snapshot whose neighbours have its data frees nothing", 28, (on) => on.remove("two")],
  ["a write that does not fit fills the pool", POOL_MIB, (on) => on.write("disk", 32, DISK_MIB, 1), BOTH],
  ["a full pool takes no snapshot", POOL_MIB, (on) => on.snapshot("four"), BOTH],
  ["it cannot overwrite shared data", POOL_MIB, (on) => on.write("disk", 0, 4, 6), BOTH],
  ["only LVM still overwrites unshared data", POOL_MIB, (on) => on.write("disk", 32, 36, 6), ["zfs"]],
  ["the oldest snapshot frees what was overwritten or discarded", POOL_MIB - 12, (on) => on.remove("one")],
  ["the disk then takes writes again", POOL_MIB - 8, (on) => on.write("disk", 0, 4, 7)],
];

export interface Observation {
  readonly title: string;
  readonly hasFailed: boolean;
  readonly figures: Readonly<Record<string, number>>;
}

export function claimsFor(kind: Kind): Observation[] {
  return STEPS.map(([title, used, , fails = []]) => ({
    title,
    hasFailed: fails.includes(kind),
    figures: { used: typeof used === "number" ? used : used[kind] },
  }));
}

/** Throws if a step fails that is not meant to. */
export async function playSpace(kind: Kind, subject: SpaceSubject): Promise<Observation[]> {
  const on = { ...subject, ...(kind === "thin" ? thinPool : zfsPool)(subject.host) };
  const seen: Observation[] = [];
  for (const [title, , act, fails] of STEPS) {
    const hasFailed = await act(on).then(
      () => false,
      (error: unknown) => (fails ? true : Promise.reject(error)),
    );
    await on.settle();
    const figures = Object.entries(await on.measure()).map(([key, bytes]) => [key, bytes / MIB]);
    seen.push({ title, hasFailed, figures: Object.fromEntries(figures) });
  }
  return seen;
}

function thinPool(host: Host): Pool {
  const lv = (name: string) => ({ vg: THIN_POOL.vg, name });
  const list = async () => (await listThin(host)).lvs.filter(({ pool }) => pool === THIN_POOL.name);
  const replicas = async () => (await list()).filter(({ name }) => name.startsWith("replica-"));
  return {
    create: () => createLv(host, THIN_POOL, { name: "disk", as: "disk", sizeBytes: DISK_MIB * MIB }),
    snapshot: (name) => snapshotLvs(host, [{ name, origin: lv("disk"), as: "sealed", tags: [name] }]),
    async copy(name, base) {
      await transferLv({
        ...{ from: host, to: host, pool: THIN_POOL, name: `replica-${name}`, limitPercent: 100 },
        source: { ...lv(name), identity: name },
        base:
          base === undefined ? undefined : { onSource: base, onTarget: `replica-${base}`, identity: base },
      });
      await tagLv(host, lv(`replica-${name}`), { add: [name] });
    },
    clone: (name) => snapshotLvs(host, [{ name: "clone", origin: lv(name), as: "disk" }]),
    remove: async (name) => removeLvs(host, name === "replica" ? await replicas() : [lv(name)]),
    async measure() {
      const [pool, lvs] = [findLv(await readPoolStatus(host), THIN_POOL), await list()];
      const sets = {
        ...Object.fromEntries(lvs.map((one) => [one.name, [one]])),
        "all snapshots": lvs.filter(({ isReadOnly }) => isReadOnly),
      };
      const freed = await freedBy(host, THIN_POOL, Object.values(sets));
      const hasTwo = findLv(lvs, lv("two")) && !findLv(lvs, lv("three"));
      return {
        used: (pool?.used?.data ?? Number.NaN) * POOL_MIB * MIB,
        ...Object.fromEntries(Object.keys(sets).map((name, at) => [`freed by ${name}`, freed[at]])),
        "mapped by disk": findLv(lvs, lv("disk"))?.mappedBytes ?? Number.NaN,
        ...(hasTwo && { "changed since two": await unsharedBytes(host, lv("disk"), lv("two")) }),
      };
    },
  };
}

function zfsPool(host: Host): Pool {
  const zfs = openZfs(host);
  const [disk, replica] = [`${ZFS_POOL}/disk`, `${ZFS_POOL}/replica`];
  const list = async (type: string, fields: readonly string[]) => {
    const argv = ["zfs", "list", "-Hp", "-t", type, "-d", "2", "-o", `name,${fields}`, ZFS_POOL] as const;
    return (await host.run(argv)).stdout.split("\n").flatMap((line) => {
      const [name, ...values] = line.split("\t");
      return values.map((value, at) => [`${fields[at]} of ${name}`, Number(value)] as const);
    });
  };
  return {
    create: () => zfs.createVolume(disk, DISK_MIB * MIB),
    snapshot: (name) => zfs.snapshot(`${disk}@${name}`),
    copy(name, base) {
      const args = [...(base ? ["-i", `${disk}@${base}`] : []), `${disk}@${name}`];
      return zfs.receive(replica, zfs.send({ args }), { what: "a step of the contract", undo: "nothing" });
    },
    clone: (name) => zfs.clone(`${disk}@${name}`, `${ZFS_POOL}/clone`),
    remove: (name) =>
      ["clone", "replica"].includes(name)
        ? zfs.destroy(`${ZFS_POOL}/${name}`)
        : zfs.destroySnapshots(disk, [name]),
    async measure() {
      const fields = ["used", "written", "referenced"];
      const all = await list("filesystem,volume", [...fields, "usedbysnapshots", "available"]);
      const available = all.find(([key]) => key === `available of ${ZFS_POOL}`)?.[1] ?? Number.NaN;
      const ofVolumes = all.filter(([key]) => key.includes(`${ZFS_POOL}/`) && !key.startsWith("available"));
      return {
        used: POOL_MIB * MIB - available,
        ...Object.fromEntries([...ofVolumes, ...(await list("snapshot", fields))]),
      };
    },
  };
}
