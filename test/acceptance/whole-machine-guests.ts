/** The disks that people's guests have, made with the real programs of the whole machine. */

export interface Guest {
  readonly id: string;
  readonly diskCount: number;
  /** Formats $0 and $1. If it mounts a file system on $files, that gets a file with "then" in it, and later "now". */
  readonly format: string;
}

const PARTITION = `printf 'label: gpt\\n,\\n' | sfdisk -q --no-reread --no-tell-kernel $0
  part=$(losetup -f --show -o 1M --sizelimit 300M $0)`;

/**
 * LVM freezes a file system that is mounted directly on a volume. Behind a loop device, as inside a VM, the snapshot has a
 * journal that every mount replays.
 */
export const GUESTS = {
  ext4: { id: "100", diskCount: 1, format: `${PARTITION}; mkfs.ext4 -q $part; mount $part $files` },
  xfs: { id: "101", diskCount: 1, format: "mkfs.xfs -q $0; mount -o loop $0 $files" },
  btrfs: { id: "102", diskCount: 1, format: "mkfs.btrfs -q $0; mount -o loop $0 $files" },
  // The kernel would mount a clone of these two together with the live second disk.
  btrfsMirror: { id: "103", diskCount: 2, format: "mkfs.btrfs -q -d raid1 -m raid1 $0 $1" },
  journal: {
    ...{ id: "104", diskCount: 2 },
    format: "mke2fs -q -b 4096 -O journal_dev $1 16M; mkfs.ext4 -q -b 4096 -J device=$1 $0",
  },
  raid: {
    ...{ id: "105", diskCount: 2 },
    format: `mdadm --create /dev/md0 -q --run --homehost nas --level 1 -n 2 --bitmap none --assume-clean $0 $1
      mkfs.ext4 -q /dev/md0; udevadm settle; mdadm -q --stop /dev/md0`,
  },
  lvm: {
    ...{ id: "106", diskCount: 1 },
    // udev would activate the group on this node.
    format: `${PARTITION}; vgcreate -q --setautoactivation n guest $part; lvcreate -q -an -Zn -L 8M -n root guest`,
  },
  luks: {
    ...{ id: "107", diskCount: 1 },
    format: "echo secret | cryptsetup luksFormat -q --type luks1 --pbkdf-force-iterations 1000 $0",
  },
  zfs: {
    ...{ id: "108", diskCount: 1 },
    format: `systemd-run -q --unit zfs zfs-fuse --no-daemon --no-kstat-mount
      until zpool list; do sleep 1; done
      zpool create -m none tank $0; zpool export tank; systemctl stop zfs`,
  },
} as const satisfies Record<string, Guest>;

/** The names of its logical volumes in the group pve. */
export function disksOf({ id, diskCount }: Guest): string[] {
  return Array.from({ length: diskCount }, (_, index) => `vm-${id}-disk-${index}`);
}
