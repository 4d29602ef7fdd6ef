/** What a node offers to guests. A part that could not be read is undefined, which means unknown. */

import type { IdRange } from "../cluster/replicas/id-maps.ts";
import { type Answer, gather, type Probe } from "../host/gather.ts";
import type { Reader } from "../host/host.ts";
import { READ_GUEST_FILES, READ_HARDWARE, READ_MEMORY_USE } from "../host/programs.ts";
import { unix } from "../host/unix-text.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isAvailableOn, listVolumes } from "../pve/guests/storage.ts";
import { keyIs } from "../pve/traits/config-keys.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { LIST_THIN } from "../storage-tools/lvm/list.ts";
import { parseStorageFacts, STORAGE_PROBES, type StorageFacts } from "../storage-tools/probes.ts";

export interface NodeFacts extends StorageFacts {
  readonly name: string;
  readonly hardware: Hardware | undefined;
  /** The bytes that guests have used, on whichever node, by VMID. See `memoryNeedOf`. */
  readonly memoryUse: ReadonlyMap<string, number>;
  /** The major version of Proxmox VE. */
  readonly release: number | undefined;
  /** The version of pve-manager. */
  readonly version?: string | undefined;
  /** Whether the service of `tailmox network` is running. */
  readonly servesNetwork: boolean | undefined;
  /** By path, or by the id of a volume on a directory storage. Nothing is known about a name that is not in it. */
  readonly files: ReadonlyMap<string, FileFacts>;
  /** The volumes on each shared storage that was listed, or the reason why the listing failed. */
  readonly volumes: ReadonlyMap<string, ReadonlySet<string> | string>;
  /** What the restores of the guests that a plan has placed here take, by storage. See `withGuest`. */
  readonly restoredBytes?: ReadonlyMap<string, number>;
}

export interface Hardware {
  readonly cpus: number;
  readonly vendor: string;
  /** By their names in /proc/cpuinfo. */
  readonly flags: ReadonlySet<string>;
  /** Such as "x86_64". */
  readonly arch: string;
  /** Lists such as "0-3,8". */
  readonly onlineCpus: string;
  readonly numaNodes: string;
  readonly freeBytes: number;
  /** It is undefined if it could not be read. */
  readonly totalBytes?: number | undefined;
  /** The bytes in free huge pages, by each supported page size in MiB. */
  readonly hugepages: ReadonlyMap<number, number>;
  /** `vlans` is "trunks" for a VLAN-aware bridge, "tags" if it has a port on which to add a VLAN, or else "none". */
  readonly bridges: ReadonlyMap<string, { readonly mtu: number; readonly vlans: string }>;
  /** "VENDOR:PRODUCT" by port. */
  readonly usb: ReadonlyMap<string, string>;
  /** By address. */
  readonly pci: ReadonlyMap<string, PciDevice>;
  /** Such as "kvm", "hwrng", "gl", "virtiofsd", "sev" and "tdx". */
  readonly features: ReadonlySet<string>;
  /** The user ("u") and group ("g") IDs that root may map into containers. */
  readonly subIds: readonly IdRange[];
  /** QEMU's machine types and CPU models. Both are empty if QEMU is not installed. */
  readonly machines: readonly string[];
  readonly cpuModels: readonly string[];
  /** The highest N of "+pveN" by machine version, where it is not 0. */
  readonly revisions: ReadonlyMap<string, number>;
}

interface PciDevice {
  readonly id: string;
  readonly subsystem: string;
  readonly iommuGroup: string | undefined;
}

interface FileFacts {
  /** "absent", "file", "executable", "directory", "empty" for an empty directory, or "device". */
  readonly kind: string;
  /** The SHA-256 of a snippet. */
  readonly digest: string | undefined;
}

/** They are the same for every node, and start none of Proxmox's slow programs. */
export const NODE_PROBES = {
  nodeHardware: { argv: READ_HARDWARE, seconds: 20 },
  nodeMemoryUse: { argv: READ_MEMORY_USE, seconds: 10 },
  nodeFiles: { argv: READ_GUEST_FILES, seconds: 20 },
  nodeRelease: { argv: ["dpkg-query", "-W", "pve-manager"], seconds: 20 },
  nodeNetwork: { argv: ["systemctl", "is-active", NETWORK_UNIT], seconds: 20 },
  ...STORAGE_PROBES,
} as const satisfies Record<string, Probe>;

/** For a command that says which disks would fit where. It also lists the thin pools of a node without a job on them. */
export const ROOM_PROBES = { ...NODE_PROBES, nodeThin: { argv: LIST_THIN, seconds: 30 } } as const;

/** The facts of a node that did not answer are those of no answers. */
export function parseNodeFacts(name: string, answers: ReadonlyMap<string, Answer>): NodeFacts {
  const output = (probe: keyof typeof NODE_PROBES) => {
    const answer = answers.get(probe);
    return answer?.exitCode === 0 ? answer.stdout : undefined;
  };
  const files = [...(output("nodeFiles") ?? "").matchAll(unix(/^(\w+) (\S+) (.+)$/gm))].map(
    ([, kind = "", digest, path = ""]) =>
      [path, { kind, digest: digest === "-" ? undefined : digest }] as const,
  );
  const memoryUse = [...(output("nodeMemoryUse") ?? "").matchAll(unix(/^(\d+) (\d+)$/gm))].map(
    ([, id = "", bytes]) => [id, Number(bytes)] as const,
  );
  const unitState = answers.get("nodeNetwork")?.stdout.trim();
  return {
    name,
    hardware: parseHardware(output("nodeHardware") ?? ""),
    memoryUse: new Map(memoryUse),
    release: Number(/\t(\d+)/.exec(output("nodeRelease") ?? "")?.[1]) || undefined,
    version: /\t(\d+(?:\.\d+)+)/.exec(output("nodeRelease") ?? "")?.[1],
    servesNetwork: unitState ? unitState === "active" : undefined,
    files: new Map(files),
    ...parseStorageFacts(answers),
    volumes: new Map(),
  };
}

/** Runs the probes, and also lists the shared storages of these guests. A node that does not answer is all unknown. */
export async function readNodeFacts(
  host: Reader,
  guests: readonly GuestSetup[],
  probes: Readonly<Record<string, Probe>> = NODE_PROBES,
): Promise<NodeFacts> {
  const shared = guests
    .flatMap(({ sharedStorages }) => sharedStorages)
    .flatMap((storage) => (isAvailableOn(storage, host.name) ? storage.id : []));
  // A guest may be given with settings that are not in /etc/pve, such as those that a failback restores.
  const lines = guests.flatMap(({ settings }) =>
    [...settings].flatMap(([key, value]) =>
      keyIs(key, "namesFile") && value.includes("/") ? `${key}: ${value}` : [],
    ),
  );
  const nodeFiles = { ...NODE_PROBES.nodeFiles, argv: [...READ_GUEST_FILES, ...new Set(lines)] } as const;
  const [gathered, volumes] = await Promise.all([
    gather(host, { ...probes, nodeFiles }, 70_000),
    Promise.all(
      [...new Set(shared)].map(async (id) => [id, await listVolumes(host, host.name, id)] as const),
    ),
  ]);
  return { ...parseNodeFacts(host.name, gathered?.answers ?? new Map()), volumes: new Map(volumes) };
}

/** Runs only the probe that `memoryNeedOf` needs. */
export async function readMemoryUse(host: Reader): Promise<Pick<NodeFacts, "memoryUse">> {
  const gathered = await gather(host, { nodeMemoryUse: NODE_PROBES.nodeMemoryUse }, 20_000);
  return parseNodeFacts(host.name, gathered?.answers ?? new Map());
}

function parseHardware(text: string): Hardware | undefined {
  const lines = text.split("\n").map((line) => line.split(" "));
  const all = (key: string) => lines.filter(([first]) => first === key).map((line) => line.slice(1));
  const one = (key: string) => all(key)[0] ?? [];
  const cpus = Number(one("cpus")[0]);
  if (!(cpus > 0)) return undefined;
  // Linux counts ZFS's cache as used, although it shrinks to its minimum when guests need the memory.
  const [arc = 0, leastArc = 0] = one("arc").map(Number);
  return {
    cpus,
    vendor: one("vendor").join(),
    flags: new Set(one("flags")),
    arch: one("arch").join(),
    onlineCpus: one("online").join() || `0-${cpus - 1}`,
    numaNodes: one("numa").join() || "0",
    totalBytes: Number(one("memory")[0]) * 1024 || undefined,
    freeBytes: Number(one("available")[0] ?? 0) * 1024 + Math.max(0, arc - leastArc),
    hugepages: new Map(
      all("hugepages").map(([kib, free]) => [Number(kib) / 1024, Number(kib) * 1024 * Number(free)]),
    ),
    bridges: new Map(
      all("bridge").map(([name = "", mtu, vlans = ""]) => [name, { mtu: Number(mtu), vlans }]),
    ),
    usb: new Map(all("usb").map(([port = "", id = ""]) => [port, id])),
    pci: new Map(
      all("pci").map(([address = "", id = "", subsystem = "", group]) => [
        address,
        { id, subsystem, iommuGroup: group === "-" ? undefined : group },
      ]),
    ),
    features: new Set(all("has").flat()),
    subIds: all("subid").map(([kind = "", first, count]) => ({
      kind,
      first: Number(first),
      count: Number(count),
    })),
    machines: one("machines"),
    cpuModels: one("models"),
    revisions: new Map(all("revision").map(([version = "", highest]) => [version, Number(highest)])),
  };
}
