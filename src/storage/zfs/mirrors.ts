import { basename, dirname } from "node:path/posix";
import { quote } from "../../host/ssh.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { isAvailableOn, zfsPoolOf } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { type MirrorName, mirrorName, parseMirrorName } from "../../storage-tools/mirror-names.ts";
import type { Datasets } from "../../storage-tools/zfs/datasets.ts";
import type { MirrorPool, MirrorVolume } from "../mirrors/volumes.ts";
import { freedByNames } from "./freed.ts";

/** ZFS wants a multiple of a volume's block size. */
const UNIT_BYTES = 2 ** 20;

export async function zfsMirrorPools(node: PveNode, storages: readonly Section[]): Promise<MirrorPool[]> {
  const { zfs } = node;
  const pools = [
    ...new Set(storages.flatMap((one) => (isAvailableOn(one, node.name) && zfsPoolOf(one)) || [])),
  ];
  const all = pools.length > 0 ? await zfs.names(pools) : [];
  const own = all.filter((name) => parseMirrorName(basename(name)));
  const datasets: Datasets = own.length > 0 ? await zfs.selected(own) : new Map();
  const names = [...datasets.values()].flatMap(({ name, snapshots }) => [
    name,
    ...snapshots.map((one) => `${name}@${one.name}`),
  ]);
  return pools
    .filter((pool) => all.includes(pool))
    .map((pool) => {
      const nameOf = (name: MirrorName) =>
        `${pool}/${mirrorName(name).replace(".v", name.use ? "$&" : "@v")}`;
      return {
        name: pool,
        create: (id, bytes) => zfs.createVolume(nameOf({ id }), Math.ceil(bytes / UNIT_BYTES) * UNIT_BYTES),
        measure: (sets) =>
          freedByNames(
            node,
            datasets,
            sets.map((set) => set.map(nameOf)),
          ),
        volumes: names.flatMap((name): MirrorVolume | [] => {
          const parsed = dirname(name) === pool ? parseMirrorName(basename(name)) : undefined;
          if (!parsed) return [];
          const [dataset = "", snapshot] = name.split("@");
          const deletion = `zfs destroy -r ${quote(dataset)}`;
          return {
            ...parsed,
            pool,
            device: `/dev/zvol/${name}`,
            removal: deletion,
            activate: async () => undefined,
            derive: (next) => (next.use ? zfs.clone(name, nameOf(next)) : zfs.snapshot(nameOf(next))),
            remove: () => (snapshot ? zfs.destroySnapshots(dataset, [snapshot]) : zfs.destroy(name)),
          };
        }),
      };
    });
}
