import assert from "node:assert/strict";
import { POOL_STATUS, poolTroubles, repairPool } from "../../src/storage-tools/lvm/health.ts";
import { listThin } from "../../src/storage-tools/lvm/list.ts";
import { removeLvs, renameLv, snapshotLvs } from "../../src/storage-tools/lvm/lvm.ts";
import { transferLv } from "../../src/storage-tools/lvm/transfer.ts";
import type { Machine } from "./machine.ts";
import WRITER from "./writer.pl" with { type: "text" };

export const DISK = { vg: "pve", name: "vm-100-disk-0" };
export const DEVICE = "/dev/pve/vm-100-disk-0";
export const GROUPS = ["pve", "far-vg"] as const;
export type Options = Partial<Parameters<typeof transferLv>[0]>;

/** A guest's disk in pve/data, whose versions tmx_N are copied to far-vg/data with the product's own functions. */
export class Pair {
  /** The last version that was taken, and the last one that has arrived. */
  taken = 0;
  arrived = 0;
  mib = 0;
  private seed = 0;
  readonly machine: Machine;
  readonly disk: typeof DISK;
  /** The start of the names of this disk's versions. */
  readonly prefix: string;

  constructor(machine: Machine, disk = DISK, prefix = "tmx_") {
    [this.machine, this.disk, this.prefix] = [machine, disk, prefix];
  }

  /** Adds another guest's disk to the same pools. */
  async beside(guest: number): Promise<Pair> {
    const other = new Pair(this.machine, { vg: "pve", name: `vm-${guest}-disk-0` }, `tmx${guest}_`);
    [other.mib, other.seed] = [this.mib, 1000 * guest];
    await this.machine.sh("lvcreate -y -V $1m -n $2 pve/data", this.mib, other.disk.name);
    return other;
  }

  /** `source` and `target` are the options of lvcreate for each pool. */
  async format({ mib = 32, source = "-L 1g -c 64k", target = "-L 1g -c 64k" } = {}): Promise<this> {
    [this.mib, this.taken, this.arrived] = [mib, 0, 0];
    await this.machine.sh(
      `dmsetup remove_all; rm -rf /dev/pve /dev/far-vg; wipefs -aq /dev/ubda /dev/ubdb
       vgcreate pve /dev/ubda; vgcreate far-vg /dev/ubdb
       lvcreate -y -T pve/data --poolmetadataspare n $1; lvcreate -y -T far-vg/data --poolmetadataspare n $2
       lvcreate -y -V $3m -n vm-100-disk-0 pve/data`,
      source,
      target,
      mib,
    );
    return this;
  }

  async write(
    count: number,
    kind: "mixed" | "4k" = "mixed",
    device = `/dev/pve/${this.disk.name}`,
    seed = ++this.seed,
  ): Promise<void> {
    await this.machine.sh('exec perl -e "$@"', WRITER, device, seed, count, this.mib, kind);
  }

  async fill(mib = this.mib, device = DEVICE): Promise<void> {
    await this.machine.sh(
      "dd if=/dev/urandom of=$1 bs=1M count=$2 iflag=fullblock oflag=direct conv=fsync",
      device,
      mib,
    );
  }

  take(): Promise<void> {
    const id = ++this.taken;
    return snapshotLvs(this.machine.host, [
      { origin: this.disk, name: this.prefix + id, tags: [`id=${id}`], as: "sealed" },
    ]);
  }

  /** Returns the bytes that were sent. */
  async send({ through = (stream) => stream, ...options }: Options = {}): Promise<number> {
    const { host } = this.machine;
    const [name, old, part] = [this.prefix + this.taken, this.prefix + this.arrived, `${this.prefix}part`];
    let bytes = 0;
    await transferLv({
      from: host,
      to: host,
      source: { vg: "pve", name, identity: `id=${this.taken}` },
      pool: { vg: "far-vg", name: "data" },
      name: part,
      tags: [`id=${this.taken}`],
      base: this.arrived ? { onSource: old, onTarget: old, identity: `id=${this.arrived}` } : undefined,
      limitPercent: 90,
      async *through(stream) {
        for await (const chunk of through(stream)) {
          bytes += chunk.length;
          yield chunk;
        }
      },
      ...options,
    });
    await renameLv(host, { vg: "far-vg", name: part }, name);
    this.arrived = this.taken;
    return bytes;
  }

  async sync(options?: Options): Promise<number> {
    const name = this.prefix + this.arrived;
    await this.take();
    const bytes = await this.send(options);
    if (name !== `${this.prefix}0`)
      await removeLvs(
        this.machine.host,
        GROUPS.map((vg) => ({ vg, name })),
      );
    return bytes;
  }

  /** Completes a sync that was interrupted, and checks the last complete version before and after that. */
  async resume(): Promise<void> {
    await this.assertEqual();
    const { host } = this.machine;
    const lvs = (await listThin(host)).lvs.filter(({ name }) => name.startsWith(this.prefix));
    const newest = this.prefix + this.taken;
    const copies = lvs.filter(({ name }) => name === newest).length;
    if (copies === 0) await this.take();
    if (copies < 2) await this.send();
    this.arrived = this.taken;
    await this.assertEqual();
    await removeLvs(
      host,
      lvs.filter(({ name }) => name !== `${this.prefix}part` && name !== newest),
    );
  }

  /** Compares the last complete version byte by byte, without the product's code. */
  async assertEqual(): Promise<void> {
    await this.machine.sh(
      `lvchange -ay -K $1 $2
       cmp /dev/$1 /dev/$2; lvchange -an $1 $2`,
      ...GROUPS.map((vg) => `${vg}/${this.prefix}${this.arrived}`),
    );
  }

  async troubles(): Promise<string[]> {
    const [listing, { stdout }] = [await listThin(this.machine.host), await this.machine.run(POOL_STATUS)];
    return listing.pools.flatMap((pool) => poolTroubles(pool, listing, stdout)).map(({ kind }) => kind);
  }

  async repair(): Promise<string[]> {
    return (
      await Promise.all(GROUPS.map((vg) => repairPool(this.machine.host, { vg, name: "data" })))
    ).flat();
  }

  /** The pools and the guest's disk must come up without tailmox. LVM runs thin_check for that. */
  async reboot(): Promise<void> {
    await this.machine.cutPower();
    await this.machine.boot();
    await this.machine.sh("lvchange -ay -K pve/data far-vg/data pve/vm-100-disk-0");
  }

  /** Runs the commands with which Proxmox allocates, snapshots and deletes a disk. */
  async useAsProxmox(vg: string): Promise<void> {
    await this.machine.sh(
      `lvcreate -aly -V 4096k --name vm-101-disk-0 --thinpool $1/data
       lvcreate -n snap_vm-101-disk-0_a -pr -s $1/vm-101-disk-0; lvremove -f $1/snap_vm-101-disk-0_a $1/vm-101-disk-0`,
      vg,
    );
  }

  /** thin_check passes in full, and the kernel has exactly the volumes that LVM knows. */
  async assertHealthy(): Promise<void> {
    assert.deepEqual(await this.troubles(), []);
    await this.assertEqual();
    for (const vg of GROUPS) {
      await this.useAsProxmox(vg);
      await this.machine.sh(
        `vgchange -an $1; lvchange -y -ay $1/data_tmeta; meta=/dev/mapper/$2-data_tmeta; thin_check $meta
         test $(thin_dump --skip-mappings $meta | grep -c '<device') = $(lvs --noheadings -S pool_lv=data $1 | wc -l)
         lvchange -an $1/data_tmeta; vgchange -ay $1`,
        vg,
        vg.replace("-", "--"),
      );
    }
  }
}
