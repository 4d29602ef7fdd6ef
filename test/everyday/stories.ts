/*
 * What owners do with Proxmox's own tools. compare.ts plays each story without tailmox and with it, on the simulator
 * (test/unit/guests/everyday.test.ts) and on the real programs (test/real/everyday.test.ts).
 */

export const KINDS = ["vm", "ct"] as const;
export type Kind = (typeof KINDS)[number];

/** What Proxmox says when it refuses something because of a replication job. The manual has to list each of them. */
export const REFUSALS = {
  purge: "There is a replication job",
  volume: "cannot add non-replicatable volume",
  base: "needed by replication job",
  job: "already exists",
  deleteDuringRun: "replication running?",
  lockDuringRun: "got timeout",
} as const;

/**
 * A command, in which ID is the guest, NEW is a free VMID and ARCHIVE is the guest's backup. "write TEXT" changes all its
 * disks. If Proxmox refuses a command as described, the owner follows the manual's advice `instead`.
 */
export type Action =
  string | { readonly command: string; readonly refusal: string; readonly instead: readonly string[] };

export interface Story {
  /** These come before tailmox has seen the guest, and so before its first restore point. */
  readonly before: readonly string[];
  readonly actions: readonly Action[];
  readonly needsBothNodes?: boolean;
  /** New disks take the place of the old ones, whose replicas tailmox keeps on purpose (docs/howto/restore-points.md). */
  readonly keepsReplica?: boolean;
}

const GIB = 0.03125;

export function storiesOf(kind: Kind) {
  const isVm = kind === "vm";
  const [tool, move, second, third] = isVm
    ? ["qm", "qm move-disk", "scsi1", "scsi2"]
    : ["pct", "pct move-volume", "mp1", "mp2"];
  const disk = (volume: string) => `--${second} ${volume}${isVm ? "" : ",mp=/data"}`;
  const newDisk = disk(`local-zfs:${GIB}`);
  const create = (id: string, name: string) =>
    isVm
      ? `qm create ${id} --name ${name} --memory 32 --kvm 0 --scsi0 local-zfs:${GIB}`
      : `pct create ${id} local:vztmpl/small.tar.gz --hostname ${name} --memory 32 --ostype unmanaged --arch amd64 --unprivileged 0 --rootfs local-zfs:${GIB}`;
  const restore = (id: string) =>
    `${isVm ? `qmrestore ARCHIVE ${id}` : `pct restore ${id} ARCHIVE`} --storage local-zfs`;
  const oneDisk = [create("ID", "first"), "write first"];
  const twoDisks = [`${create("ID", "first")} ${newDisk}`, "write first"];
  const snapshotted = [...oneDisk, `${tool} snapshot ID old`, "write second"];
  const detach = `${tool} set ID --delete ${second}`;
  const remove = `${tool} set ID --delete unused0`;
  const addLocal = `${tool} set ID --${third} ${isVm ? `local-lvm:${GIB}` : "/srv,mp=/srv"}`;
  const createJob = { command: "pvesr create-local-job ID-0 pve2", refusal: REFUSALS.job, instead: [] };
  const deleteSnapshot = (name: string) => {
    const command = `${tool} delsnapshot ID ${name}`;
    return { command, refusal: REFUSALS.base, instead: ["pvesr run --id ID-0", command] };
  };

  return {
    rollback: {
      before: snapshotted,
      actions: [`${tool} rollback ID old`],
    },
    snapshots: {
      before: snapshotted,
      needsBothNodes: true,
      actions: [
        `${tool} rollback ID old`,
        "write third",
        `${tool} snapshot ID recent`,
        "write fourth",
        `${tool} rollback ID recent`,
        deleteSnapshot("old"),
        deleteSnapshot("recent"),
      ],
    },
    "removed disk": { before: twoDisks, actions: [detach, remove] },
    "replaced disk": {
      before: twoDisks,
      keepsReplica: true,
      actions: [
        detach,
        `${tool} set ID ${disk(`local-zfs:${isVm ? "vm" : "subvol"}-ID-disk-1`)}`,
        detach,
        remove,
        // The new disk gets the name of the old one, whose replica still exists.
        `${tool} set ID ${newDisk}`,
        `${tool} resize ID ${second} 128M`,
        "write second",
        { command: addLocal, refusal: REFUSALS.volume, instead: [`${addLocal},replicate=0`] },
        `${tool} set ID --delete ${third}`,
        ...(isVm ? [remove] : []),
      ],
    },
    "moved disk": {
      before: twoDisks,
      keepsReplica: true,
      actions: [
        `${move} ID ${second} ${isVm ? "shared" : "local-zfs"} --delete 1`,
        `${move} ID ${second} local-zfs`,
        remove,
        "write second",
      ],
    },
    "reassigned disk": {
      before: twoDisks,
      actions: [create("NEW", "other"), `${move} ID ${second} --target-vmid NEW`],
    },
    template: {
      before: oneDisk,
      actions: [`${tool} template ID`, `${tool} clone ID NEW`],
    },
    backups: {
      before: oneDisk,
      keepsReplica: true,
      actions: [
        "vzdump ID --storage vault --mode stop --compress zstd",
        "write second",
        `${restore("ID")} --force 1`,
        restore("NEW"),
        `${tool} destroy NEW --purge 1`,
        `${tool} clone ID NEW --full 1`,
        `${tool} template NEW`,
        `${tool} destroy NEW --purge 1`,
      ],
    },
    "reused VMID": {
      before: oneDisk,
      keepsReplica: true,
      actions: [
        { command: `${tool} destroy ID`, refusal: REFUSALS.purge, instead: [`${tool} destroy ID --purge 1`] },
        create("ID", "other"),
        "write second",
      ],
    },
    "power, migration and jobs": {
      before: oneDisk,
      needsBothNodes: true,
      actions: [
        `${tool} set ID --memory 48 --tags web --${isVm ? "name" : "hostname"} renamed`,
        `${tool} start ID`,
        ...(isVm
          ? ["qm suspend ID", "qm resume ID", "qm reset ID", "qm stop ID"]
          : ["pct reboot ID", "pct shutdown ID"]),
        "write second",
        `${tool} migrate ID pve2`,
        "write third",
        `${tool} migrate ID pve1`,
        createJob,
        "pvesr update ID-0 --schedule */30 --rate 50",
        "pvesr disable ID-0",
        "pvesr enable ID-0",
        "pvesr schedule-now ID-0",
      ],
    },
    "removed job": {
      before: snapshotted,
      needsBothNodes: true,
      actions: [createJob, "pvesr delete ID-0", `${tool} rollback ID old`, `${tool} destroy ID --purge 1`],
    },
  } satisfies Record<string, Story>;
}

/** Proxmox has no job on LVM-thin, so it may refuse nothing, and tailmox keeps the replica of every deleted guest. */
export function onThin({ before, actions, ...story }: Story): Story {
  const commands = (all: readonly Action[]) =>
    all
      .map((one) => (typeof one === "string" ? one : one.command))
      .filter((command) => !command.startsWith("pvesr"))
      .map((command) => command.replaceAll("local-zfs", "local-lvm").replace("subvol-", "vm-"))
      .flatMap((command) => (command === "qm stop ID" ? [...WHILE_RUNNING, command] : command));
  const deletes = commands(actions).some((command) => command.includes(" destroy "));
  return { keepsReplica: deletes, ...story, before: commands(before), actions: commands(actions) };
}

const WHILE_RUNNING = [
  "qm snapshot ID live",
  "vzdump ID --storage vault",
  "qm delsnapshot ID live",
  "qm migrate ID pve2 --online --with-local-disks",
  "write elsewhere",
  "qm migrate ID pve1 --online --with-local-disks",
];

export type StoryName = keyof ReturnType<typeof storiesOf>;
export const STORY_NAMES = Object.keys(storiesOf("vm")) as StoryName[];
