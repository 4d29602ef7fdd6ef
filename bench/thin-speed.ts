import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { givenRoots, ROOTS_VARIABLE } from "../lab/images/roots.ts";

/**
 * The scripts of a transfer beside plain tools, with Proxmox's own Perl, zstd and OpenSSH. The volumes are files in memory,
 * because the lab's kernel and tailnet are far slower than a fast link. It needs root and twice TAILMOX_BENCH_MIB of memory.
 */
export async function benchThinSpeed(): Promise<void> {
  const [root] = givenRoots();
  if (root === undefined) {
    console.log(`Skipped, because it needs the real Proxmox programs in ${ROOTS_VARIABLE}.`);
    return;
  }
  const work = await mkdtemp(join(tmpdir(), "tailmox-bench-"));
  try {
    const entrypoints = [join(import.meta.dir, "thin-speed-inside.ts")];
    await Bun.build({ entrypoints, outdir: work, target: "bun" });
    const isolated = ["unshare", "--net", "--mount", "--pid", "--kill-child"];
    const { TAILMOX_BENCH_MIB = "4096", TAILMOX_BENCH_ROUNDS = "2" } = process.env;
    const args = [root, work, process.execPath, TAILMOX_BENCH_MIB, TAILMOX_BENCH_ROUNDS];
    const argv = [...isolated, "bash", join(import.meta.dir, "thin-speed.sh"), ...args];
    if ((await Bun.spawn(argv, { stdio: ["ignore", "inherit", "inherit"] }).exited) !== 0)
      throw new Error("The benchmark has failed.");
  } finally {
    await rm(work, { recursive: true });
  }
}
