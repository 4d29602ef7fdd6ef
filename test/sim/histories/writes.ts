import { basename } from "node:path";
import { parseState } from "../../../src/host/state-file.ts";
import { ADJUSTMENTS_STATE } from "../../../src/state/records/adjustments.ts";
import { failoversIn } from "../../../src/state/records/failover-file.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import type { Database } from "../database.ts";
import type { Simulator } from "../simulator.ts";
import { GROUP } from "../thin-pools.ts";
import type { SimNode, Volume } from "../world.ts";

/** The writes that guests have had acknowledged, and where they are now. */
export class Writes {
  private readonly acknowledged = new Set<string>();
  private readonly unlisted = new Set<Volume>();

  constructor(private readonly sim: Simulator) {}

  write(id: string): void {
    for (const write of this.sim.write(id)) this.acknowledged.add(write);
  }

  giveUp(writes: readonly string[]): void {
    for (const write of writes) this.acknowledged.delete(write);
  }

  /** Gives up what only the saved datasets in a plan contain. */
  giveUpSaved(plan: string): void {
    for (const [name, volume] of this.sim.nodes.flatMap((node) => [...node.volumes]))
      if (name.includes("/kept-") && plan.includes(name) && !volume.lv)
        this.giveUp(contentOf(volume).slice(volume.origin?.data.length));
    // Saved data on LVM-thin is a whole disk.
    const disks = this.sim.nodes
      .flatMap((node) => [...node.volumes])
      .filter(([name, { lv }]) => lv && /\/(?:kept|vm)-/.test(name));
    const isNamed = (name: string) => name.includes("/kept-") && plan.includes(basename(name));
    const staying = new Set(
      disks.flatMap(([name, volume]) => (isNamed(name) || this.isSpare(name, volume) ? [] : volume.data)),
    );
    const named = disks.flatMap(([name, { data }]) => (isNamed(name) ? data : []));
    this.giveUp(named.filter((write) => !staying.has(write)));
  }

  /** A disk that a guest has left behind on LVM-thin is deleted if it equals a sync there, which the next sync replaces. */
  private isSpare(name: string, volume: Volume): boolean {
    const node = this.sim.nodes.find(({ volumes }) => volumes.get(name) === volume);
    if (!node || isListed(node.db, node, name)) return false;
    return [...node.volumes].some(
      ([other, { data }]) =>
        other.includes(`/tmx_${basename(name)}_sync-`) && Bun.deepEquals(data, volume.data),
    );
  }

  /** Gives up what was written to a node's volumes of this name since their last sync. */
  giveUpUnreplicated(node: SimNode, volumeName: string): void {
    for (const [name, { data, snapshots }] of node.volumes) {
      const synced = snapshots.find((one) => one.name.startsWith("__replicate_"));
      if (name.includes(volumeName) && synced) this.giveUp(data.slice(synced.data.length));
    }
  }

  /** Erases the disks of a removed node. The owner gave up what is not safe elsewhere when removing it. */
  eraseDisks(node: SimNode): void {
    const erased = [...node.volumes.values()].flatMap(contentOf);
    node.volumes.clear();
    const inUse = new Set(
      this.sim.nodes.flatMap(({ running }) => [...running.values()].flat().flatMap(({ data }) => data)),
    );
    this.giveUp(erased.filter((write) => !inUse.has(write)));
  }

  /**
   * The owner restores a config.db that does not know of some disks on LVM. As in plain Proxmox, they then only have to stay
   * intact. One on ZFS still has to be saved, because replication would overwrite it.
   */
  followRestore(before: Database, restored: Database): void {
    for (const node of this.sim.nodes)
      for (const [name, volume] of node.volumes)
        if (name.startsWith(GROUP) && isListed(before, node, name) && !isListed(restored, node, name))
          this.unlisted.add(volume);
  }

  /** Returns a write that exists nowhere. */
  destroyed(): string | undefined {
    return this.missingFrom((_node, _name, volume) => contentOf(volume));
  }

  /** Returns a write that is in none of the places where a user would find it. A node that is off has been removed. */
  unsaved(): string | undefined {
    return this.missingFrom((node, name, volume) => {
      if (!node.isOn || name.includes("/kept-")) return contentOf(volume);
      return isListed(node.db, node, name) ||
        this.isLeftBehind(node, name, volume) ||
        this.unlisted.has(volume)
        ? volume.data
        : [];
    });
  }

  /**
   * HA or `mv` may take a guest to a node without a replica. It cannot start there, and its disk stays behind, either as the only
   * one or under a hold.
   */
  private isLeftBehind(node: SimNode, name: string, { snapshots }: Volume): boolean {
    const { sim } = this;
    const id = /-(\d+)-disk/.exec(name)?.[1] ?? "";
    if (
      sim.runningOn(id).length > 0 ||
      sim.logged(
        new RegExp(`HA recovers \\w+:${id}|^-- (?:mv${node.hasZfsPool ? "" : "|move by hand"}) ${id}`),
      ).length === 0
    )
      return false;
    const owner = sim.nodes.find((one) => one.name === node.db.guests.get(id)?.node);
    const isHeld = !owner?.volumes.has(name) && snapshots.some(({ holds }) => holds.size > 0);
    return isHeld || sim.nodes.every((other) => other === node || !other.volumes.get(name)?.snapshots.length);
  }

  private missingFrom(
    read: (node: SimNode, name: string, volume: Volume) => readonly string[],
  ): string | undefined {
    const { nodes, shared } = this.sim;
    const local = nodes.flatMap((node) =>
      [...node.volumes].flatMap(([name, volume]) => read(node, name, volume)),
    );
    const found = new Set([...local, ...[...shared.values()].flatMap(({ data }) => data)]);
    return [...this.acknowledged].find((write) => !found.has(write));
  }
}

function isListed(db: Database, node: SimNode, name: string): boolean {
  const volid = `${name.startsWith(GROUP) ? "local-lvm" : "local-zfs"}:${basename(name)}`;
  const isCurrent = [...db.guests.values()].some(
    (guest) => guest.node === node.name && db.files.get(guest.path)?.includes(volid),
  );
  return isCurrent || isRecorded(db, node.name, volid);
}

/** Whether tailmox lists a volume as a disk that a failover left out, or as the old disk of a restored guest. */
function isRecorded({ files }: Database, node: string, volid: string): boolean {
  const { records = [] } = parseState(ADJUSTMENTS_STATE, files.get(ADJUSTMENTS_STATE.path)) ?? {};
  return (
    records.some((one) => one.node === node && one.adjustments.some(({ was }) => was?.includes(volid))) ||
    failoversIn(files.get(FAILOVERS_FILE)).records.some(
      (one) => one.fromNode === node && one.oldDisks?.includes(volid),
    )
  );
}

function contentOf({ data, snapshots }: Volume): string[] {
  return [...new Set([...snapshots.flatMap((snapshot) => snapshot.data), ...data])];
}
