/**
 * What each type of storage in /etc/pve/storage.cfg can do (docs/dev/facts/proxmox.md#storage-types). A type that is not
 * listed, such as a vendor's plugin, has no trait, so nothing is assumed about it.
 */

import type { Content } from "./content-types.ts";

type StorageTrait =
  /** It is on a node's own disks, and Proxmox expects one of the same name on each node. */
  | "local"
  /** Proxmox treats it as shared, whatever the entry says. */
  | "shared"
  /** It is mounted at /mnt/pve/ID unless a path is set. */
  | "mounted"
  /** Each volume is a plain file below the storage's path, and a disk has snapshots only as qcow2. */
  | "files"
  /** Its servers are Ceph monitors, which may be the cluster's own. */
  | "ceph"
  /** Proxmox can give a volume to another VMID. */
  | "renames"
  /** tailmox renames its volumes during a join (docs/dev/facts/proxmox.md#another-number). */
  | "renumbers"
  /** A migration can copy a raw volume to it. */
  | "importsRaw"
  /** A migration can copy a qcow2 or vmdk file, or a container's directory, to it. */
  | "importsImages"
  /** A migration copies a volume with its snapshots, but only to a storage of the same type. */
  | "sendsSnapshots"
  | "noSnapshots";

interface StorageType {
  readonly traits: readonly StorageTrait[];
  /** What it allows without a `content` line. */
  readonly content: readonly Content[];
  /** The default ports of its server. */
  readonly ports?: readonly number[];
  /** The values of settings without a line (docs/dev/facts/proxmox.md#storage-defaults). */
  readonly defaults?: Readonly<Record<string, string>>;
}

const GUESTS: readonly Content[] = ["images", "rootdir"];
const VMS: readonly Content[] = ["images"];
const SHARE: readonly StorageTrait[] = ["shared", "mounted", "files", "importsRaw", "importsImages"];
const LUNS: readonly StorageTrait[] = ["shared", "noSnapshots"];
const CEPH_PORTS = [3300, 6789];

/** The local types are in the order in which a migration prefers them. */
const STORAGE_TYPES: ReadonlyMap<string, StorageType> = new Map(
  Object.entries<StorageType>({
    zfspool: { traits: ["local", "renames", "renumbers", "sendsSnapshots"], content: GUESTS },
    lvmthin: { traits: ["local", "renames", "renumbers", "importsRaw"], content: GUESTS },
    lvm: { traits: ["local", "renames", "importsRaw", "noSnapshots"], content: VMS },
    dir: {
      traits: ["local", "files", "renames", "renumbers", "importsRaw", "importsImages"],
      content: GUESTS,
    },
    btrfs: { traits: ["local", "renames", "importsRaw", "importsImages", "sendsSnapshots"], content: GUESTS },
    nfs: { traits: [...SHARE, "renames"], content: VMS, ports: [2049] },
    cifs: { traits: [...SHARE, "renames"], content: VMS, ports: [445], defaults: { subdir: "/" } },
    // It exists up to Proxmox VE 8.
    glusterfs: { traits: [...SHARE, "renames"], content: VMS, ports: [24007] },
    cephfs: {
      traits: [...SHARE, "ceph"],
      content: ["backup"],
      ports: CEPH_PORTS,
      defaults: { subdir: "/", username: "admin" },
    },
    rbd: {
      traits: ["shared", "ceph", "renames"],
      content: VMS,
      ports: CEPH_PORTS,
      defaults: { pool: "rbd", username: "admin" },
    },
    iscsi: { traits: LUNS, content: VMS, ports: [3260] },
    iscsidirect: { traits: LUNS, content: VMS, ports: [3260] },
    nvmeof: { traits: LUNS, content: VMS, ports: [4420] },
    zfs: { traits: ["shared"], content: VMS, ports: [3260] },
    // LINBIT's plugin, which Proxmox knows only by name.
    drbd: { traits: ["shared"], content: GUESTS },
    pbs: {
      traits: ["shared", "noSnapshots"],
      content: ["backup"],
      ports: [8007],
      defaults: { port: "8007", username: "root@pam" },
    },
    esxi: { traits: ["noSnapshots"], content: ["import"], ports: [443], defaults: { port: "443" } },
  }),
);

/** An entry of storage.cfg, or a storage as Proxmox's API lists it. */
interface Typed {
  readonly type?: string | undefined;
}

export function hasTrait(storage: Typed | undefined, trait: StorageTrait): boolean {
  return storageTypeOf(storage)?.traits.includes(trait) ?? false;
}

export function typesWith(trait: StorageTrait): string[] {
  return [...STORAGE_TYPES.keys()].filter((type) => hasTrait({ type }, trait));
}

/** Returns undefined for a type that tailmox does not know. */
export function storageTypeOf(storage: Typed | undefined): StorageType | undefined {
  return STORAGE_TYPES.get(storage?.type ?? "");
}

/** The settings in which the known types name their servers. */
export const SERVER_SETTINGS = ["server", "server2", "portal", "portals", "monhost"];

/** These settings control how a storage is used. All others identify it, which is the safe assumption for unknown types. */
export const USAGE_SETTINGS = [
  ...["content", "nodes", "disable", "prune-backups", "max-protected-backups", "maxfiles", "bwlimit"],
  ...["format", "preallocation", "snapshot-as-volume-chain", "options", "smbversion", "fuse", "krbd"],
  ...["mkdir", "create-base-path", "create-subdirs", "is_mountpoint", "nocow", "sparse", "blocksize"],
  ...["saferemove", "saferemove_throughput", "saferemove-stepsize", "tagged_only", "nowritecache"],
  ...["fingerprint", "skip-cert-verification", "fast-io-fail-tmo", "managed-multipath"],
];
