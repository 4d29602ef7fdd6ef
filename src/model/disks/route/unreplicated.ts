import { kindOfJob } from "../../../pve/replication/jobs.ts";
import { byKind, isThin } from "../../../storage/volume-names.ts";
import {
  compare,
  findLeftOver,
  isReplaced,
  saveChanges,
  setAside,
  turnIntoReplica,
} from "../thin/unreplicated.ts";
import type { Sides, UnreplicatedDriver } from "../unreplicated.ts";
import { zfsUnreplicated as zfs } from "../zfs/unreplicated.ts";
import { hasThin, onZfs } from "./volumes.ts";

/** No sync overwrites a disk on LVM-thin, and saving one needs no space, so most of this concerns only ZFS. */
export const routedUnreplicated: UnreplicatedDriver = {
  protect: (node, scopes, how) => zfs.protect(node, scopes.map(onZfs), how),
  release: (node, scope) => zfs.release(node, onZfs(scope)),
  endTransfers: (cluster, node, guests, volumes = []) =>
    zfs.endTransfers(cluster, node, guests, byKind(volumes).zfs),
  readWaiting: (failed, home, record) => zfs.readWaiting(failed, home, onZfs(record)),
  keepBases: (node, records, to) => zfs.keepBases(node, records.map(onZfs), to),
  leave: (node, volumes) => zfs.leave(node, byKind(volumes).zfs),
  reattach: (node, volumes) => zfs.reattach(node, byKind(volumes).zfs),
  findLeftOver,
  async compare(sides, scope, setup) {
    const found = hasThin(scope) ? await compare(sides, scope, setup) : undefined;
    if (typeof found === "string" || found?.hasData) return found;
    return zfs.compare(withZfsJobs(sides), onZfs(scope), setup);
  },
  hasReplacedDisk: (cluster, node, guest, replicas) =>
    replicas.some(({ name }) => isThin(name))
      ? isReplaced(cluster, node, guest)
      : zfs.hasReplacedDisk(cluster, node, guest, replicas),
  saveChanges: async (sides, failover, options) =>
    (hasThin(failover) && (await saveChanges(sides, failover))) ||
    zfs.saveChanges(sides, onZfs(failover), options),
  async turnIntoReplica(sides, failover) {
    await zfs.turnIntoReplica(withZfsJobs(sides), onZfs(failover));
    await turnIntoReplica(sides, failover);
  },
  async setAside(node, record, volumes) {
    await zfs.setAside(node, onZfs(record), byKind(volumes).zfs);
    if (hasThin(record)) await setAside(node, record, byKind(volumes).thin);
  },
};

function withZfsJobs({ config, ...sides }: Sides): Sides {
  return { ...sides, config: { ...config, jobs: config.jobs.filter(({ id }) => kindOfJob(id) === "zfs") } };
}
