import { UserError } from "../../errors.ts";
import type { Argv, Writer } from "../../host/host.ts";
import { orFail, poll } from "../../host/run.ts";

/**
 * Replaces a file of /etc/pve by what `edit` makes of its text, under the lock that Proxmox's own tools take for it; a
 * file that is not there, or would stay the same, is left alone. Gives whether it was changed. Throws E_PVE_WRITE.
 */
export async function editPveFile(
  writer: Writer,
  { path, lock }: { readonly path: string; readonly lock: string },
  edit: (text: string) => string,
): Promise<boolean> {
  const isAsWanted = async () => {
    const text = await writer.text(path);
    return text === undefined || edit(text) === text;
  };
  if (await isAsWanted()) return false;
  const unlock = await takePveLock(writer, lock, 140_000);
  if (!unlock) throw failed(`waiting for ${LOCKS}/${lock}`, "another program holds this cluster lock");
  try {
    const text = await writer.text(path);
    if (text !== undefined) await replacePveFile(writer, path, edit(text));
  } finally {
    await unlock();
  }
  return true;
}

/** The whole text under another name, then by rename: in place, other members would read half of it. */
export async function replacePveFile(writer: Writer, path: string, text: string): Promise<void> {
  const unfinished = `${path}.tailmox`;
  const { exitCode, stderr } = await writer.run(["dd", `of=${unfinished}`, "status=none"], {
    timeoutMs: 40_000,
    input: text,
  });
  if (exitCode !== 0 || (await writer.text(unfinished)) !== text) throw failed(`writing ${path}`, stderr);
  await must(writer, ["mv", "-f", "-T", unfinished, path]);
}

export const LOCKS = "/etc/pve/priv/lock";

/**
 * Takes one of the locks that Proxmox's own tools take, and gives what frees it; undefined when another program kept it
 * for all of `withinMs`. Throws E_PVE_WRITE. pmxcfs drops a lock whose holder has been silent for 120 s, if somebody else
 * asks for it by a time of 0 (docs/facts/proxmox.md#corosync-conf).
 */
export async function takePveLock(
  writer: Writer,
  name: string,
  withinMs: number,
): Promise<(() => Promise<unknown>) | undefined> {
  const folder = `${LOCKS}/${name}`;
  // A new cluster may not have the folder of locks yet.
  await must(writer, ["mkdir", "-p", LOCKS]);
  return poll(withinMs, 1_000, async () => {
    const { exitCode, stderr } = await writer.run(["mkdir", folder], { timeoutMs: 20_000 });
    if (exitCode === 0) return () => writer.run(["rmdir", folder], { timeoutMs: 20_000 });
    if (!stderr.includes("exists")) throw failed(`mkdir ${folder}`, stderr);
    await writer.run(["touch", "-d", "@0", folder], { timeoutMs: 20_000 });
    return undefined;
  });
}

/** Runs a command that changes /etc/pve; throws E_PVE_WRITE. */
export const must: (writer: Writer, argv: Argv) => Promise<unknown> = orFail(failed);

function failed(command: string, likely: string): UserError {
  return new UserError("E_PVE_WRITE", `could not change /etc/pve: ${command}`, {
    likely: likely.trim() || "quorum was lost during the change",
    fix: "on this node, run tailmox doctor, then run the same command again to resume",
  });
}
