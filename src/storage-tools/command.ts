/**
 * Runs a command that changes a storage, and explains its failure. This folder has only the commands of LVM (lvm/), ZFS
 * (zfs/) and rsync (rsync/), and the names of volumes. What to keep, send or delete is decided in src/storage/.
 */

import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { actionOf } from "../host/actions.ts";
import type { Argv, Host, Reader } from "../host/host.ts";
import { pollUntil, type RunResult } from "../host/run.ts";
import { unreached } from "../host/ssh.ts";
import { transientArgv } from "../host/transient.ts";
import { unix } from "../host/unix-text.ts";

/** The timeout is long because a busy pool takes minutes to destroy a snapshot. */
export const ZFS_MS = 600_000;

/**
 * Runs one storage or replication command as one change, and throws what `storageFailure` returns if it fails.
 * A `zfs` command is repeated for a while if its dataset is busy.
 * With `inScope` it runs in a systemd scope of its own, and so survives the unit that has started it.
 */
export async function changeStorage(
  host: Host,
  argv: Argv,
  { timeoutMs = ZFS_MS, inScope }: { readonly timeoutMs?: number; readonly inScope?: true } = {},
): Promise<void> {
  await host.change(
    { what: argv.join(" "), undo: "see tailmox help replication", action: actionOf(argv) },
    async (writer) => {
      const attempt = async () => {
        const result = await writer.run(inScope ? transientArgv(argv, { mode: "scope" }) : argv, {
          timeoutMs,
        });
        return { result, isFinal: argv[0] !== "zfs" || !(await isBusyWithoutHold(host, result)) };
      };
      const { result } = await pollUntil(BUSY_MS, 500, attempt, ({ isFinal }) => isFinal);
      if (result.exitCode !== 0) throw storageFailure(host.name, argv, result);
    },
  );
}

/** udev opens a volume for a moment whenever it appears or was written to (docs/dev/facts/zfs.md#busy-datasets). */
const BUSY_MS = 10_000;

/** ZFS may also call a snapshot with a hold busy, and waiting does not help there. */
async function isBusyWithoutHold(host: Reader, { exitCode, stderr }: RunResult): Promise<boolean> {
  if (exitCode !== 1 || !stderr.includes("dataset is busy")) return false;
  const named = stderr.matchAll(unix(/^cannot destroy (?:snapshot |')(.+@[^']+?)'?: dataset is busy/gm));
  const snapshots = [...named].map(([, name = ""]) => name);
  if (snapshots.length === 0) return true;
  const holds = await host.run(["zfs", "holds", "-H", ...snapshots], { timeoutMs: ZFS_MS });
  return holds.exitCode === 0 && holds.stdout.trim() === "";
}

/** Whether `zfs` has failed only at datasets that do not exist. Those of a suspended pool exist, but cannot be opened. */
export function lacksOnlyDatasets({ stderr }: RunResult): boolean {
  const errors = stderr.split("\n").filter((line) => line.startsWith("cannot "));
  return errors.length > 0 && errors.every((line) => line.endsWith("dataset does not exist"));
}

/** Returns E_MEMBER_UNREACHED if ssh failed, and E_COPY_FAILED if the command itself did. */
export function storageFailure(
  node: string,
  argv: Argv,
  result: Pick<RunResult, "exitCode" | "stderr">,
): UserError {
  const likely = lastLines(result.stderr, 3) || "it gave no reason";
  // Proxmox's programs fail with the same exit status as ssh.
  if (result.exitCode === 255 && !argv[0].startsWith("pve")) return unreached(node, likely);
  return new UserError("E_COPY_FAILED", `${argv.slice(0, 2).join(" ")} failed on ${node}`, {
    likely,
    fix: `on ${node}: ${argv[0].startsWith("pve") ? `${argv[0]} status` : "zpool status; zfs list -t all"}`,
  });
}

export const LIST_POOLS: Argv = ["zfs", "list", "-H", "-d0", "-o", "name"];
