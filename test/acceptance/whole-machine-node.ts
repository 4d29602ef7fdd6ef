/**
 * Makes the whole machine a node for tailmox's storage code, which runs outside of it. Two plain files stand for Proxmox,
 * and the volume group "offsite" stands for the pool of a second node.
 */

import { expect } from "bun:test";
import { basename } from "node:path/posix";
import type { WholeMachine } from "../../lab/whole/machine.ts";
import { openCluster } from "../../src/cluster/cluster.ts";
import { openGate } from "../../src/host/gate.ts";
import { openHost } from "../../src/host/host.ts";
import { noJournal } from "../../src/host/log.ts";
import { driver } from "../../src/storage/disks.ts";
import type { Copy } from "../../src/storage/driver.ts";
import { identityOf, partialName, versionName, versionTags } from "../../src/storage/thin/layout.ts";
import { renameLv, snapshotLvs } from "../../src/storage-tools/lvm/lvm.ts";
import { digestLv, transferLv } from "../../src/storage-tools/lvm/transfer.ts";
import { disksOf, type Guest } from "./whole-machine-guests.ts";

export const STORAGE = "lvmthin:local-lvm";
export const OFFSITE = { vg: "offsite", name: "data" };

export type Node = Awaited<ReturnType<typeof openNode>>;

export async function openNode(machine: WholeMachine) {
  const { sh, transport } = machine;
  await sh(`mkdir -p /etc/pve; echo '{"version": 1, "ids": {}}' >/etc/pve/.vmlist
    printf 'lvmthin: local-lvm\\n\\tthinpool data\\n\\tvgname pve\\n\\tcontent images,rootdir\\n' >/etc/pve/storage.cfg`);
  const cluster = openCluster(openHost(transport, openGate(noJournal), noJournal));
  const { here } = cluster;

  /** Takes a version as take.ts does, but without Proxmox, which would pause the guest. */
  const takeVersion = (guest: Guest, serial: number) =>
    snapshotLvs(
      here,
      disksOf(guest).map((name, index) => {
        const { lv, tags } = versionOf(guest, serial, index);
        return { origin: { vg: "pve", name }, name: lv.name, tags, as: "sealed" };
      }),
    );

  return {
    ...{ machine, sh, cluster, here, takeVersion },

    /** Gives a guest its disks, whose version 1 has "then" in a file. Afterwards, udev knows them as it does after a boot. */
    async addGuest(guest: Guest) {
      const disks = disksOf(guest);
      await sh(`for name in ${disks.join(" ")}; do lvcreate -q -V 320M -n $name pve/data; done
        files=/run/guest; mkdir -p $files
        ${guest.format.replace(/\$([01])/g, (_, index: string) => `/dev/pve/${disks[Number(index)]}`)}
        if mountpoint -q $files; then echo then >$files/note; sync $files/note; fi`);
      await takeVersion(guest, 1);
      await sh(
        `if mountpoint -q /run/guest; then echo now >/run/guest/note; umount /run/guest; fi; losetup -D`,
      );
    },

    /** Sends a version of the first disk to "offsite", as the difference from the version before it. */
    async send(guest: Guest, serial: number, through?: Parameters<typeof transferLv>[0]["through"]) {
      const { lv, identity, tags } = versionOf(guest, serial);
      const old = versionOf(guest, serial - 1);
      const name = basename(partialName(lv.name));
      await transferLv({
        ...{ from: here, to: here, source: { ...lv, identity }, pool: OFFSITE, name, tags, limitPercent: 90 },
        base:
          serial > 1 ? { onSource: old.lv.name, onTarget: old.lv.name, identity: old.identity } : undefined,
        ...(through && { through }),
      });
      await renameLv(here, { vg: OFFSITE.vg, name }, lv.name);
    },

    /** Compares a version's first disk in both volume groups. */
    async expectExactCopy(guest: Guest, serial: number) {
      const { lv } = versionOf(guest, serial);
      expect(await digestLv(here, { ...lv, vg: OFFSITE.vg })).toBe(await digestLv(here, lv));
    },

    /** The first disk of the guest's oldest version. */
    async firstCopy(guest: Guest): Promise<Copy> {
      const volume = `${STORAGE}/${disksOf(guest)[0]}`;
      const [snapshot] = await driver.snapshots(here, [volume]);
      if (!snapshot) throw new Error(`${volume} has no version`);
      return { node: here.name, volume, snapshot };
    },
  };
}

/** The names and the tags are as long as those of a real sync. */
export function versionOf(guest: Guest, serial: number, index = 0) {
  const id = `${guest.id}${serial}`.padEnd(32, "0");
  const label = {
    ...{ id, serial, history: guest.id.padEnd(16, "0"), config: "0".repeat(24), origins: "0".repeat(8) },
    ...{
      timeMs: 1e12,
      takenOn: "pve1",
      takenFor: "pve2",
      lastTask: 1e9,
      jobNumber: 0,
      diskCount: guest.diskCount,
    },
  };
  const name = basename(versionName(disksOf(guest)[index] ?? "", `sync-1000000000-${id.slice(0, 8)}`));
  return {
    lv: { vg: "pve", name },
    identity: identityOf({ guid: `${id}-${index}` }),
    tags: versionTags(label, index, `scsi${index}`),
  };
}
