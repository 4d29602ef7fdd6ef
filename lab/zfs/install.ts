import { availableParallelism } from "node:os";
import { join } from "node:path";
import { goBuild } from "../go-build.ts";
import { imageForHost } from "../images/image.ts";
import type { ImageFile } from "../images/recipe.ts";
import { binDir } from "../paths.ts";
import type { HostPlan, LabPlan } from "../plan.ts";
import { ensureKernel, kernelDir } from "./kernel.ts";
import { lvmFiles } from "./lvm.ts";

const ON_HOST = "/usr/lib/lab-zfs";
const AGENT = join(binDir, "zfs-agent");
const UNIT = "/usr/lib/systemd/system/lab-zfs.service";

/** Builds what `storageFiles` names. Throws what `ensureKernel` and `goBuild` throw. */
export async function ensureZfs(progress: (line: string) => void): Promise<void> {
  await Promise.all([ensureKernel(progress), goBuild(["-o", AGENT, "./zfs/agent"])]);
}

/** The files for the storage that a host's scenario asks for. Throws what `lvmFiles` throws. */
export async function storageFiles(plan: LabPlan, host: HostPlan): Promise<ImageFile[]> {
  const lowers = await imageForHost(host);
  const { zfs, lvm, realZvols } = host;
  const mark = (name: string) => ({ path: join(ON_HOST, name), content: "" });
  return [
    ...lvmFiles(host, lowers.at(-1) ?? lowers[0], ON_HOST),
    ...(zfs || lvm ? [...zfsFiles(), coreDropIn(plan, host)] : []),
    ...(lvm && !zfs ? [mark("no-rpool")] : []),
    ...(realZvols ? [mark("real-zvols")] : []),
    ...(lvm || realZvols ? [volumesDropIn(host)] : []),
  ];
}

/**
 * The kernel and its processes take turns for every system call and page fault, and waking another core for each turn
 * costs more than most of those calls. The hosts get the cores in turn.
 */
function coreDropIn({ hosts }: LabPlan, host: HostPlan): ImageFile {
  const core = hosts.filter(({ zfs, lvm }) => zfs || lvm).indexOf(host) % availableParallelism();
  return { path: `${UNIT}.d/core.conf`, content: `[Service]\nCPUAffinity=${core}\n` };
}

function volumesDropIn({ namespace }: HostPlan): ImageFile {
  const content = `[Service]
Environment=LAB_MACHINE=${namespace}
TimeoutStartSec=200
# A power cut aborts the FUSE connections that the host's init sees.
PrivateMounts=no
# The numbers of the loop devices may go to other hosts.
ExecStopPost=find /dev -xdev ( -name dm-* -o -name zd* -o -lname /dev/dm-* ) -delete
ExecStopPost=-umount --lazy /run/lab-zfs/files
`;
  return { path: `${UNIT}.d/volumes.conf`, content };
}

/**
 * What gives a host real ZFS. The kernel is one of the host's services, and its disk a file of the host: so power cuts
 * and snapshots of the lab reach the pool without knowing of it.
 */
function zfsFiles(): ImageFile[] {
  const program = (name: string, from: string) => ({ path: join(ON_HOST, name), mode: 0o755, from });
  return [
    ...["linux", "initramfs"].map((name) => program(name, join(kernelDir(), name))),
    program("boot.sh", join(import.meta.dir, "boot.sh")),
    program("agent", AGENT),
    ...["zfs", "zpool", "zfs-exec"].map((name) => ({ path: `/usr/sbin/${name}`, link: `${ON_HOST}/agent` })),
    { path: UNIT, from: join(import.meta.dir, "lab-zfs.service") },
    // Units that need the pool are ordered after this name on a real host.
    { path: "/etc/systemd/system/zfs-mount.service", link: UNIT },
    { path: "/etc/systemd/system/multi-user.target.wants/lab-zfs.service", link: UNIT },
  ];
}
