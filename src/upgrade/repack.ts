import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Host } from "../host/host.ts";
import REPACK from "./repack.sh" with { type: "text" };

/**
 * Packs the tailmox that is installed on a host into a Debian package again, because neither apt nor install.sh keeps
 * the original. Throws E_UPGRADE.
 */
export async function repack(host: Host): Promise<Uint8Array> {
  const change = { what: "pack tailmox in a temporary directory", undo: "not needed" };
  const { chunks, exitCode, stderr } = await host.change(change, async (writer) => {
    // The package is too large for the output of `run`.
    const packing = host.spawn(writer, ["sh", "-c", REPACK], AbortSignal.timeout(600_000));
    await packing.closeInput();
    return { chunks: await Array.fromAsync(packing.output), ...(await packing.ended) };
  });
  if (exitCode === 0) return Buffer.concat(chunks);
  throw new UserError(
    "E_UPGRADE",
    `the package tailmox on ${host.name} could not be packed for other nodes`,
    {
      likely: lastLines(stderr, 3) || "it gave no reason",
      fix: `on ${host.name}, check the free space in /var/tmp, and install tailmox again (see tailmox help install). Then run the same command again`,
    },
  );
}
