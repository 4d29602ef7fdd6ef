/** Creates a ZFS pool on a logical volume of its own. Each function skips what exists, so that a second run continues. */

import { UserError } from "../errors.ts";
import type { Argv, Host } from "../host/host.ts";
import { runOrThrow } from "../host/run.ts";
import { type LvName, lvPath } from "./lvm/list.ts";
import { createPlainLv } from "./lvm/lvm.ts";

/** Returns what would make `createPool` fail or use something that exists, or undefined if there is nothing. */
export async function whyNoPool(host: Host, pool: string, volume: LvName) {
  const { exitCode, stderr } = await host.run(["zpool", "list"], { timeoutMs: 60_000 });
  if (exitCode !== 0)
    return { likely: `ZFS does not work there: ${stderr.trim()}`, fix: `on ${host.name}: modprobe zfs` };
  if ((await succeeds(host, ["zpool", "list", pool])) || (await succeeds(host, ["lvs", lvPath(volume)])))
    return {
      likely: `it already has a ZFS pool ${pool} or a logical volume ${lvPath(volume)}`,
      fix: `on ${host.name}: zpool list; lvs`,
    };
  if ((await host.list(`/${pool}`)).length === 0) return undefined;
  return {
    likely: `the directory /${pool}, on which ZFS mounts the pool, is not empty`,
    fix: `on ${host.name}, move its files elsewhere`,
  };
}

/** The volume takes nearly all of its group's free space. */
export async function createPool(host: Host, pool: string, volume: LvName): Promise<void> {
  if (await succeeds(host, ["zpool", "list", pool])) return;
  if (!(await succeeds(host, ["lvs", lvPath(volume)]))) await createPlainLv(host, volume);
  // Without -f, ZFS refuses a volume that has any file system or pool.
  await change(host, [
    "zpool",
    "create",
    "-o",
    "ashift=12",
    "-O",
    "compression=on",
    pool,
    `/dev/${lvPath(volume)}`,
  ]);
}

export async function createDataset(host: Host, dataset: string, mountpoint: string): Promise<void> {
  if (!(await succeeds(host, ["zfs", "list", dataset])))
    await change(host, ["zfs", "create", "-p", "-o", `mountpoint=${mountpoint}`, dataset]);
}

/** A question that fails for another reason leads to a command that refuses to replace what exists. */
async function succeeds(host: Host, argv: Argv): Promise<boolean> {
  return (await host.run(argv, { timeoutMs: 60_000 })).exitCode === 0;
}

async function change(host: Host, argv: Argv): Promise<void> {
  const failure = (command: string, likely: string) =>
    new UserError("E_COPY_FAILED", `${command} failed on ${host.name}`, {
      likely,
      fix: "correct the cause, then run the same command again, which continues from there",
    });
  await host.change({ what: argv.join(" "), undo: "see tailmox help replication" }, (writer) =>
    runOrThrow(writer, argv, failure, { timeoutMs: 120_000 }),
  );
}
