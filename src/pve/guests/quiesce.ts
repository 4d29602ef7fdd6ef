import { dirname } from "node:path/posix";
import { obstacleOf } from "../../errors.ts";
import { bytesOf } from "../../host/bytes.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import { FIND_FUSE_SERVER } from "../../host/programs.ts";
import { waitFor } from "../../host/run.ts";
import { transientArgv } from "../../host/transient.ts";
import { unix } from "../../host/unix-text.ts";
import { thinFailure } from "../../storage-tools/lvm/programs.ts";
import { mayFreeze } from "./agent.ts";
import { volumesOf } from "./config.ts";
import { allowsFuse } from "./fuse.ts";
import { configPath, type GuestSetup } from "./guest.ts";
import HOLD_STILL from "./hold-still.sh" with { type: "text" };
import QUIESCE from "./quiesce.pl" with { type: "text" };

/** It is a file, because systemd would expand the variables in a script's text. */
const SCRIPT = "/run/tailmox/quiesce.pl";
/** Proxmox allows as much, because the agent may run the guest's own hooks, such as one that flushes a database. */
const [FREEZE_S, THAW_S] = [3_600, 180];
/** A release may begin its last attempt to thaw after a minute of others. */
const RELEASE_S = THAW_S + 120;

/** Why a guest's snapshots have not been taken. `reason` completes a sentence such as "It waits, because ...". */
export interface NotTaken {
  readonly outcome: "busy" | "changed";
  readonly reason: string;
}

/**
 * Runs a command that takes snapshots of a guest's `volumes`, while the guest writes nothing. Only after "done" are they from
 * one instant, at which its configuration was `text`. A unit of its own lets the guest continue, whichever process dies.
 * That unit is also the lock between a sync and a restore point, and its description names the `holder`.
 * A container that is using FUSE is never frozen, so its volumes can be a moment apart. So can a VM's EFI disk and TPM
 * state, which are rarely written, and not in step with any file system.
 */
export function whileQuiesced(
  node: Host,
  guest: GuestSetup & { readonly text: string },
  volumes: readonly string[],
  command: Argv,
  holder: string,
): Promise<"done" | NotTaken> {
  const attached = volumesOf(guest).filter(
    ({ role, isCdrom }) => (role === "drive" || role === "mount") && !isCdrom,
  );
  const disks = guest.disks.filter(
    ({ slot, dataset = "" }) => volumes.includes(dataset) && attached.some((one) => one.slot === slot),
  );
  const request = { disks: disks.length, attached: attached.length, agent: mayFreeze(guest) };
  return quiesce(
    node,
    guest,
    { ...request, seconds: 10 + 3 * volumes.length, command },
    { doing: "take snapshots of", holder },
  );
}

/**
 * Freezes or pauses those of the guests that run for the time of `work`, but at most for `limitMs`. The work goes on
 * whether or not that succeeds, so it has to check for itself that nothing was written.
 */
export async function holdStill<T>(
  node: Host,
  guests: readonly GuestSetup[],
  limitMs: number,
  work: () => Promise<T>,
): Promise<T> {
  // The same timer starts restore points, which lock a guest for seconds. The other guests must not stand still meanwhile.
  for (let attempt = 1; ; attempt++) {
    const done = await holdOnce(node, guests, limitMs, async (isRefused) =>
      isRefused && attempt < HOLD_ATTEMPTS ? undefined : { result: await work() },
    );
    if (done) return done.result;
    await clock.sleep(5_000 * attempt);
  }
}

const HOLD_ATTEMPTS = 5;

/** `work` is told whether a guest could not be held, because it was busy or had just changed. */
async function holdOnce<T>(
  node: Host,
  guests: readonly GuestSetup[],
  limitMs: number,
  work: (isRefused: boolean) => Promise<T>,
): Promise<T> {
  const markerOf = ({ id }: GuestSetup) => `${dirname(SCRIPT)}/still-${id}`;
  const release = () =>
    node.change({ what: "let the guests continue", undo: "nothing", isDetail: true }, async (writer) => {
      for (const guest of guests) await writer.remove(markerOf(guest));
    });
  const seconds = Math.ceil(limitMs / 1000);
  const holds: Promise<unknown>[] = [];
  let isRefused = false;
  const hold = async (guest: GuestSetup) => {
    const text = (await node.text(configPath(guest, node.name))) ?? "";
    const command: Argv = ["sh", "-c", HOLD_STILL, "tailmox", markerOf(guest), String(seconds)];
    // With two disks and no agent, the script makes the whole guest stand still.
    const request = { disks: 2, attached: 2, agent: false, seconds: seconds + 5, command };
    let hasEnded = false;
    const held = obstacleOf(async () => {
      const purpose = { doing: "pause", holder: "a copy of its directories" };
      if ((await quiesce(node, { ...guest, text }, request, purpose)) !== "done") isRefused = true;
    });
    holds.push(held.finally(() => (hasEnded = true)));
    await waitFor(30_000, 20, async () => hasEnded || (await node.text(markerOf(guest))) !== undefined);
  };
  await release();
  try {
    await Promise.all(guests.map(hold));
    return await work(isRefused);
  } finally {
    await release();
    await Promise.all(holds);
  }
}

/** What quiesce.pl has to know besides the guest's configuration. `seconds` is the limit for the command. */
interface Request {
  readonly disks: number;
  readonly attached: number;
  readonly agent: boolean;
  readonly seconds: number;
  readonly command: Argv;
}

function quiesce(
  node: Host,
  guest: GuestSetup & { readonly text: string },
  request: Request,
  purpose: { readonly doing: string; readonly holder: string },
): Promise<"done" | NotTaken> {
  const { tool, id, text } = guest;
  const { seconds } = request;
  const unit = `tailmox-snapshot-${id}`;
  const limitS = RELEASE_S + FREEZE_S + seconds + RELEASE_S;
  const argv = transientArgv(["perl", SCRIPT, "run", tool, id], {
    unit,
    description: `tailmox is taking ${purpose.holder}`,
    mode: "pipe",
    properties: [
      `ExecStopPost=/usr/bin/perl ${SCRIPT} release ${tool} ${id}`,
      `RuntimeMaxSec=${limitS}`,
      `TimeoutStopSec=${RELEASE_S}`,
      // systemd must never kill an LVM command.
      "KillMode=process",
    ],
  });
  const [path, sha1] = [configPath(guest, node.name), Bun.SHA1.hash(bytesOf(text), "hex")];
  const fuse = allowsFuse(guest) && FIND_FUSE_SERVER;
  const input = JSON.stringify({ path, sha1, ...request, fuse });
  const change = { what: `${purpose.doing} guest ${id}`, undo: "see tailmox help replication" };
  return node.change(change, async (writer) => {
    if ((await writer.text(SCRIPT)) !== QUIESCE) await writer.write(SCRIPT, QUIESCE, 0o600);
    const result = await writer.run(argv, { input, timeoutMs: 1_000 * (limitS + 2 * RELEASE_S) });
    if (/\.service (?:was )?already/.test(result.stderr))
      return { outcome: "busy", reason: await readHolder(node, unit) };
    const outcome = OUTCOMES.get(/\n(\w+)\n$/.exec(result.stdout)?.[1] ?? "");
    if (result.exitCode === 0 && outcome) return outcome;
    throw thinFailure(node.name, `taking snapshots of guest ${id}`, result);
  });
}

/** The unit may have ended by now, in which case systemd gives its name as the description. */
async function readHolder(node: Reader, unit: string): Promise<string> {
  const { stdout } = await node.run(["systemctl", "show", unit, "--property=Description"], {
    timeoutMs: 10_000,
  });
  const description = unix(/^Description=(tailmox [ -~]+)$/m).exec(stdout)?.[1];
  return description ?? "tailmox is taking a restore point or the snapshots for another sync";
}

/** Whether an earlier call may have left the guest frozen or paused. The next one then lets it continue. */
export async function mayBeLeftStill(node: Reader, guest: string): Promise<boolean> {
  const names = await node.list(dirname(SCRIPT));
  return ["frozen", "paused", "unthawed"].some((marker) => names.includes(`quiesce-${guest}.${marker}`));
}

/** The meaning of the script's last line. */
const OUTCOMES = new Map<string, "done" | NotTaken>([
  ["done", "done"],
  ["busy", { outcome: "busy", reason: "a task of Proxmox has locked its configuration" }],
  ["changed", { outcome: "changed", reason: "its configuration or its state changed during the snapshots" }],
]);
