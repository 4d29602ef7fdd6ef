/**
 * Changes of thin volumes. Each function is one change and one round trip, and throws what `thinFailure` returns.
 *
 * Every LVM command that changes something must go through this file, where nothing can kill it. Always pass a volume
 * through `lvPath`, because names.ts shortens the names that are too long for LVM.
 */

import { obstacleOf } from "../../errors.ts";
import type { Action } from "../../host/gate.ts";
import type { Argv, Host } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { type LvName, lvPath } from "./list.ts";
import { nameTags, storedName } from "./names.ts";
import { RUN_LVM, thinFailure } from "./programs.ts";

interface NewLv {
  readonly name: string;
  readonly tags?: readonly string[];
  /**
   * A "sealed" volume is read-only and a "scratch" volume is writable. Both are inactive, also after a boot. A "disk" is
   * writable and active, like one that Proxmox has allocated. So is a "host" volume, which every boot activates too.
   */
  readonly as: "sealed" | "scratch" | "disk" | "host";
}

const FLAGS = {
  sealed: ["-pr", "-ky"],
  scratch: ["-prw", "-ky"],
  disk: ["-prw", "-kn"],
  host: ["-prw", "-kn"],
};

/**
 * Takes snapshots back to back. They inherit no tags. After a power failure in this call, LVM may list a snapshot that
 * it only takes later, so one of a disk in use needs a provisional name (docs/dev/facts/lvm-thin.md#power-failures).
 */
export async function snapshotLvs(host: Host, snapshots: readonly NewSnapshot[]): Promise<void> {
  await change(host, snapshots.map(snapshotArgv));
  await leaveToProxmox(
    host,
    snapshots.flatMap(({ as, origin, name }) => (as === "disk" ? { vg: origin.vg, name } : [])),
  );
}

/** The same as one command, for a caller that runs it while a guest stands still. */
export function snapshotCommand(snapshots: readonly NewSnapshot[]): Argv {
  return [...RUN_LVM, ...wordsOf(snapshots.map(snapshotArgv))];
}

type NewSnapshot = NewLv & { readonly origin: LvName };

function snapshotArgv(snapshot: NewSnapshot): Argv {
  return ["lvcreate", "-s", ...creation(snapshot.origin.vg, snapshot), lvPath(snapshot.origin)];
}

/** Creates an empty volume. LVM rounds its size up to whole extents. */
export async function createLv(
  host: Host,
  pool: LvName,
  lv: NewLv & { readonly sizeBytes: number },
): Promise<void> {
  await change(host, [
    ["lvcreate", "-V", `${lv.sizeBytes}b`, ...creation(pool.vg, lv), "--thinpool", lvPath(pool)],
  ]);
  if (lv.as === "disk") await leaveToProxmox(host, [{ vg: pool.vg, name: lv.name }]);
}

/**
 * Keeps the boot from activating these guest disks, as Proxmox VE 9 does with its own, but not 8
 * (docs/dev/facts/lvm-thin.md#activation-at-boot). The disks work either way, so a failure must not end a failover.
 */
async function leaveToProxmox(host: Host, disks: readonly LvName[]): Promise<void> {
  if (disks.length === 0) return;
  await obstacleOf(async () => {
    if (unix(/^VERSION_CODENAME=bookworm$/m).test((await host.text("/etc/os-release")) ?? "")) return;
    await change(host, [["lvchange", "--setautoactivation", "n", ...disks.map(lvPath)]]);
  });
}

function creation(vg: string, { name, tags = [], as }: NewLv): string[] {
  const all = [...tags, ...nameTags({ vg, name })];
  return [...FLAGS[as], "-n", storedName({ vg, name }), ...all.flatMap((tag) => ["--addtag", tag])];
}

export function growLv(host: Host, lv: LvName, sizeBytes: number): Promise<void> {
  return change(host, [["lvextend", "-L", `${sizeBytes}b`, lvPath(lv)]]);
}

/** LVM also renames a volume that is in use. */
export function renameLv(host: Host, lv: LvName, name: string): Promise<void> {
  const action: Action = { verb: "rename", object: `${lvPath(lv)} to ${name}`, isRoutine: isOurs(lv) };
  const renamed = { vg: lv.vg, name };
  const commands: Argv[] = [
    ...nameTags(renamed).map((tag): Argv => ["lvchange", "--addtag", tag, lvPath(lv)]),
    ["lvrename", lv.vg, storedName(lv), storedName(renamed)],
    ...nameTags(lv).map((tag): Argv => ["lvchange", "--deltag", tag, lvPath(renamed)]),
  ];
  return change(host, commands, action);
}

interface Tags {
  readonly add?: readonly string[];
  readonly remove?: readonly string[];
}

/** Changes all these tags at once. A tag consists of letters, digits and `_+.-/=!:&#`. */
export function tagLv(host: Host, lv: LvName, { add = [], remove = [] }: Tags): Promise<void> {
  const flags = [
    ...remove.flatMap((tag) => (add.includes(tag) ? [] : ["--deltag", tag])),
    ...add.flatMap((tag) => ["--addtag", tag]),
  ];
  return change(host, flags.length === 0 ? [] : [["lvchange", ...flags, lvPath(lv)]]);
}

type Permitted = LvName & { readonly isReadOnly: boolean };

/** Makes a volume "sealed". It fails if the volume is in use. LVM refuses to set the permission that a volume has. */
export function sealLv(host: Host, lv: Permitted): Promise<void> {
  return change(host, [
    ["lvchange", "-an", lvPath(lv)],
    ["lvchange", ...(lv.isReadOnly ? [] : ["-pr"]), "-ky", lvPath(lv)],
  ]);
}

/** Makes any volume a "disk". */
export async function unsealLv(host: Host, lv: Permitted): Promise<void> {
  await leaveToProxmox(host, [lv]);
  await change(host, [
    ["lvchange", ...(lv.isReadOnly ? ["-prw"] : []), "-kn", lvPath(lv)],
    ["lvchange", "-ay", lvPath(lv)],
  ]);
}

export function setLvActive(host: Host, lv: LvName, isActive: boolean): Promise<void> {
  return change(host, [["lvchange", ...(isActive ? ["-ay", "-K"] : ["-an"]), lvPath(lv)]]);
}

/** Deactivates a pool's parts, which LVM refuses while one is open, and then does what the boot would have done. */
export function activatePool(host: Host, pool: LvName): Promise<void> {
  return change(host, [
    ["lvchange", "-an", `${lvPath(pool)}_tmeta`, `${lvPath(pool)}_tdata`],
    ["lvchange", "-ay", lvPath(pool)],
    ["vgchange", "-aay", pool.vg],
  ]);
}

/** Removes volumes in this order. It fails at one that is in use or does not exist. */
export function removeLvs(host: Host, lvs: readonly LvName[]): Promise<void> {
  const action: Action = { verb: "delete", object: lvs.map(lvPath).join(", "), isRoutine: lvs.every(isOurs) };
  return change(
    host,
    lvs.map((lv) => ["lvremove", "-f", lvPath(lv)]),
    action,
  );
}

/** Without --force, LVM would ask before it removes a volume in the pool. Nobody can answer, so it then refuses. */
export function removeEmptyPool(host: Host, pool: LvName): Promise<void> {
  const commands: Argv[] = [
    ["lvchange", "-an", lvPath(pool)],
    ["lvremove", lvPath(pool)],
  ];
  return change(host, commands, { verb: "delete", object: `the empty thin pool ${lvPath(pool)}` });
}

/** Creates a volume outside of any thin pool, with nearly all of the group's free space. */
export function createPlainLv(host: Host, { vg, name }: LvName): Promise<void> {
  return change(host, [["lvcreate", "-y", "-l", "95%FREE", "-n", name, vg]]);
}

/**
 * Spares a container the wait for ext4's multi-mount protection, on a "disk" that has never been mounted. Returns false
 * if that fails, as it does for another file system.
 */
export function clearMmp(host: Host, lv: LvName): Promise<boolean> {
  const argv: Argv = ["tune2fs", "-f", "-E", "clear_mmp", `/dev/${lvPath(lv)}`];
  return host.change({ what: argv.join(" "), undo: "not needed" }, async (writer) => {
    return (await writer.run(argv, { timeoutMs: LVM_MS })).exitCode === 0;
  });
}

/** These volumes come and go with every sync. */
function isOurs({ name }: LvName): boolean {
  return name.startsWith("tmx");
}

/** Whether a command makes, changes or removes a disk of a sync. Renaming a finished one is unusual. */
function isStepOfSync(argv: Argv): boolean {
  if (argv[0] === "lvrename") return /^tmxpart_[^ ]+_sync-/.test(argv[2] ?? "");
  const name = argv[0] === "lvcreate" ? argv[argv.indexOf("-n") + 1] : argv.at(-1);
  return /(?:^|\/)tmx(?:part)?_[^ ]+_sync-/.test(name ?? "");
}

/** After this time tailmox stops waiting. The command that has begun still runs to its end. */
export const LVM_MS = 600_000;

function wordsOf(commands: readonly Argv[]): string[] {
  return commands.flatMap((argv) => [";", ...argv]).slice(1);
}

async function change(host: Host, commands: readonly Argv[], action?: Action): Promise<void> {
  const [first] = commands;
  if (!first) return;
  const words = wordsOf(commands);
  await host.change(
    {
      what: words.join(" "),
      undo: "see tailmox help replication",
      action,
      isDetail: commands.every(isStepOfSync),
    },
    async (writer) => {
      const result = await writer.run([...RUN_LVM, ...words], { timeoutMs: LVM_MS });
      if (result.exitCode !== 0) throw thinFailure(host.name, first[0], result);
    },
  );
}
