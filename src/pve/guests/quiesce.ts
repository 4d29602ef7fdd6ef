import { bytesOf } from "../../host/bytes.ts";
import type { Argv, Host } from "../../host/host.ts";
import { transientArgv } from "../../host/transient.ts";
import { thinFailure } from "../../storage/thin/programs.ts";
import { usesFuse } from "./fuse.ts";
import { configPath, type GuestSetup } from "./guest.ts";
import QUIESCE from "./quiesce.pl" with { type: "text" };

/** It is a file, because systemd would expand the variables in a script's text. */
const SCRIPT = "/run/tailmox/quiesce.pl";
/** The guest agent's freeze may run the guest's own hooks, such as one that flushes a database. */
const LIMIT_S = 300;

/**
 * Runs a command that takes snapshots of a guest's `volumes`, while the guest writes nothing. Only after "done" are they from
 * one instant, at which its configuration was `text`. A unit of its own lets the guest continue, whichever process dies.
 * A container that is using FUSE is never frozen, so its volumes can be a moment apart.
 */
export function whileQuiesced(
  node: Host,
  guest: GuestSetup & { readonly text: string },
  volumes: readonly string[],
  command: Argv,
): Promise<"done" | "busy" | "changed"> {
  const { tool, id, text } = guest;
  const argv = transientArgv(["perl", SCRIPT, "run", tool, id], {
    unit: `tailmox-snapshot-${id}`,
    mode: "pipe",
    properties: [
      `ExecStopPost=/usr/bin/perl ${SCRIPT} release ${tool} ${id}`,
      `RuntimeMaxSec=${LIMIT_S}`,
      `TimeoutStopSec=${LIMIT_S}`,
      // systemd must never kill an LVM command.
      "KillMode=process",
    ],
  });
  const [path, sha1] = [configPath(guest, node.name), Bun.SHA1.hash(bytesOf(text), "hex")];
  const disks = volumes.length;
  const mounted = guest.disks.filter(
    ({ dataset }) => dataset !== undefined && volumes.includes(dataset),
  ).length;
  const input = JSON.stringify({
    path,
    sha1,
    disks,
    mounted,
    fuse: usesFuse(guest),
    seconds: 10 + 3 * disks,
    command,
  });
  const change = { what: `take snapshots of guest ${id}`, undo: "see tailmox help replication" };
  return node.change(change, async (writer) => {
    if ((await writer.text(SCRIPT)) !== QUIESCE) await writer.write(SCRIPT, QUIESCE, 0o600);
    const result = await writer.run(argv, { input, timeoutMs: 3_000 * LIMIT_S });
    if (/\.service (?:was )?already/.test(result.stderr)) return "busy";
    const outcome = OUTCOMES.find((one) => result.stdout.endsWith(`\n${one}\n`));
    if (result.exitCode === 0 && outcome) return outcome;
    throw thinFailure(node.name, `taking snapshots of guest ${id}`, result);
  });
}

const OUTCOMES = ["done", "busy", "changed"] as const;
