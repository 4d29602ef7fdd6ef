import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host } from "../../host/host.ts";
import type { RunResult } from "../../host/run.ts";
import { transientArgv } from "../../host/transient.ts";
import { unreached } from "../ssh.ts";

/** The timeout is long because a busy pool takes minutes to destroy a snapshot. */
export const ZFS_MS = 600_000;

/**
 * Runs one storage or replication command as one change, and throws what `storageFailure` returns if it fails.
 * With `inScope` it runs in a systemd scope of its own, and so survives the unit that has started it.
 */
export async function changeStorage(
  host: Host,
  argv: Argv,
  { timeoutMs = ZFS_MS, inScope }: { readonly timeoutMs?: number; readonly inScope?: true } = {},
): Promise<void> {
  const result = await host.change({ what: argv.join(" "), undo: "see tailmox help replication" }, (writer) =>
    writer.run(inScope ? transientArgv(argv, { mode: "scope" }) : argv, { timeoutMs }),
  );
  if (result.exitCode !== 0) throw storageFailure(host.name, argv, result);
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
