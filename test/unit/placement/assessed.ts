import { CLUSTER_FILES, parseClusterFacts } from "../../../src/cluster/guests/cluster-facts.ts";
import { assessGuest } from "../../../src/placement/assess.ts";
import { type Assessment, type AssessOptions, formatAdjustments } from "../../../src/placement/assessment.ts";
import { type NodeFacts, parseNodeFacts } from "../../../src/placement/node-facts.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import { requestedState } from "../../../src/pve/ha/resources.ts";

/* Guest 1 is on node a, and has jobs to b and c. */

const FILES = {
  storages: `dir: local\n\tpath /var/lib/vz\n\nzfspool: zfs\n\tpool p\n\nnfs: nas\n\tserver nas\n\nrbd: ceph\n\tpool r\n
lvm: lvm\n\tvgname pve\n\nlvm: lvm-a\n\tnodes a\n\nzfspool: only-a\n\tpool q\n\tnodes a\n\nzfspool: off\n\tpool o\n\tdisable\n
zfspool: roots\n\tpool p\n\tcontent rootdir\n`,
  jobs: [1, 2, 3].map((id) => `local: ${id}-0\n\ttarget b\n\nlocal: ${id}-1\n\ttarget c\n\n`).join(""),
};

export type Files = Partial<Record<keyof typeof CLUSTER_FILES, string>>;

export function clusterOf(files: Files = {}) {
  const texts: Readonly<Record<string, string>> = { ...FILES, ...files };
  return parseClusterFacts(
    (path) => texts[Object.entries(CLUSTER_FILES).find((one) => one[1] === path)?.[0] ?? ""],
  );
}

/** A configuration with `rootfs` is a container's. Any other gets a system disk, unless it sets `scsi0` itself. */
export function guestOf(config = "", files: Files = {}, id = "1") {
  const tool = config.includes("rootfs") ? "pct" : "qm";
  const text = `memory: 1024\n${tool === "qm" ? `scsi0: zfs:vm-${id}-disk-0\n` : ""}${config}\n`;
  const ha = requestedState(files.haResources ?? "", id);
  return setupOf({ id, home: "a", tool, ha }, text, clusterOf(files).storages);
}

export const CT = "rootfs: zfs:subvol-1-disk-0\n";

const HARDWARE = `cpus 4
vendor GenuineIntel
flags pni ssse3 sse4_1 sse4_2 popcnt aes pclmulqdq
arch x86_64
online 0-3
numa 0
available 4194304
hugepages 2048 0
bridge vmbr0 1500 tags
subid u 100000 65536
machines pc-i440fx-6.0 pc-i440fx-9.2 pc-q35-6.0 pc-q35-9.2
revision 9.2 1
`;

export interface NodeSpec {
  /** Lines of the hardware probe, which take precedence. */
  readonly hardware?: string;
  readonly hasKvm?: boolean;
  readonly release?: number;
  /** The kind of each path or volume, optionally followed by a digest. */
  readonly files?: Readonly<Record<string, string>>;
  /** The last sync of each volume in seconds, or 0 for half an initial sync. */
  readonly synced?: Readonly<Record<string, number>>;
  readonly key?: string;
  readonly volumes?: NodeFacts["volumes"];
  /** The state of the network service. */
  readonly unit?: string;
  /** The probes that did not answer. */
  readonly silent?: readonly string[];
}

export function nodeOf(name: string, spec: NodeSpec = {}): NodeFacts {
  const synced = Object.entries(spec.synced ?? { "vm-1-disk-0": 10, "subvol-1-disk-0": 10 });
  const outputs = {
    nodeHardware: `${spec.hardware ?? ""}\n${HARDWARE}${spec.hasKvm === false ? "" : "has kvm\n"}`,
    nodeRelease: `pve-manager\t${spec.release ?? 9}.1.0\n`,
    nodeNetwork: spec.unit ?? "inactive",
    nodeFiles: Object.entries(spec.files ?? {})
      .map(([path, kind]) => `${kind.includes(" ") ? kind : `${kind} -`} ${path}\n`)
      .join(""),
    nodeDatasets: `p\t-\n${synced.map(([volume]) => `p/${volume}\t${spec.key ?? "-"}\n`).join("")}`,
    poolSpace: "",
    nodeSnapshots: synced
      .map(([volume, time]) => `p/${volume}@${time ? `__replicate_1-0_${time}__` : "daily"}\n`)
      .join(""),
  };
  const answers = Object.entries(outputs)
    .filter(([probe]) => !spec.silent?.includes(probe))
    .map(([probe, stdout]) => [probe, { exitCode: 0, stdout }] as const);
  return { ...parseNodeFacts(name, new Map(answers)), volumes: spec.volumes ?? new Map() };
}

export interface Case extends NodeSpec, AssessOptions {
  readonly cluster?: Files;
}

/** Assesses guest 1 on node b. */
export function assess(config: string, given: Case = {}): Assessment {
  return assessGuest(clusterOf(given.cluster), guestOf(config, given.cluster), nodeOf("b", given), given);
}

/** Such as "starts without usb0", "blocked: WHY" or "starts; unknown: WHAT". */
export function outcome({ source, obstacles, adjustments, unknowns }: Assessment): string {
  const verdict =
    obstacles.length > 0
      ? `${source.kind === "none" ? "no data" : "blocked"}: ${obstacles.map(({ why }) => why).join("; ")}`
      : `starts ${formatAdjustments(adjustments)}`.trim();
  return [verdict, ...unknowns.map((what) => `unknown: ${what}`)].join("; ");
}
