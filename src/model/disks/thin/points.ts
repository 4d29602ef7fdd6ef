/** A scheduled point is a version like that of a sync. Nothing depends on it, and it is in the way of nothing. */

import { parseVolume } from "../../../storage/volume-names.ts";
import type { Driver } from "../driver.ts";
import { versionDisksIn } from "./inventory.ts";
import { versionsIn } from "./layout.ts";
import { readThin } from "./pools.ts";
import { deleteVersion, readStore } from "./store.ts";
import { takeVersion } from "./take.ts";

export const thinPoints: Pick<Driver, "snapshots" | "takePoint" | "deleteSnapshot" | "neededSnapshots"> = {
  async snapshots(node, volumes) {
    const guests = new Set(volumes.map((volume) => parseVolume(volume)?.guest));
    const isLeftOver = (volume: string) =>
      parseVolume(volume)?.kind === "disk" && guests.has(parseVolume(volume)?.guest);
    return versionDisksIn(await readThin(node))
      .filter(({ volume, kind }) => volumes.includes(volume) || (kind === "point" && isLeftOver(volume)))
      .map(({ lv, ...snapshot }) => ({ ...snapshot, isInUse: lv.isOpen, clones: [] }));
  },
  async takePoint(cluster, guest, volumes, point) {
    const version = await takeVersion(cluster, guest, volumes, { point });
    return typeof version === "string" ? version : "taken";
  },
  // The other disks go too, because they would no longer be listed.
  async deleteSnapshot(cluster, { id, home }, { guid }) {
    const node = await cluster.node(home);
    const version = versionsIn((await readStore(node)).lvs, id).find(({ disks }) =>
      disks.some((one) => one.guid === guid),
    );
    if (!version) return true;
    if (version.disks.some(({ lv }) => lv.isOpen) || !(await cluster.replication.isIdle(node, id, 0)))
      return false;
    await deleteVersion(node, version);
    return true;
  },
  neededSnapshots: async (_cluster, _guest, all) => all.filter(({ kind }) => kind === "sync"),
};
