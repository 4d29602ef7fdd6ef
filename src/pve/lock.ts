import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader, Writer } from "../host/host.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { poll } from "../host/run.ts";

/** Held by one host at a time that changes the node list or the settings of a cluster. */
export interface HeldLock {
  release(): Promise<void>;
}

/** Which host wants it, and for what: shown to others that wait. */
export interface LockHolder {
  /** Its node name. */
  readonly name: string;
  /** In the tailnet: two hosts may have the same name. */
  readonly address: string;
  /** Such as "is joining". */
  readonly work: string;
}

interface LockTimeouts {
  /** How long to wait for another holder. */
  readonly waitMs: number;
  /** Called with the host that it waits for. */
  readonly doing: (words: string) => void;
}

/**
 * Takes the lock on the member with the lowest node id, as root there: a unit, since systemd starts one name once. It
 * ends 20 s after its holder has stopped renewing it, so a holder that died blocks nobody. Throws E_JOIN_LOCKED with
 * the holder's name when it is not free in time.
 */
export async function takeClusterLock(
  member: Host,
  { name, address, work }: LockHolder,
  { waitMs, doing }: LockTimeouts,
): Promise<HeldLock> {
  const what = { what: `the join lock on ${member.name}`, undo: `systemctl stop ${LOCK_UNIT}` };
  const self = `${name} (${address}) `;
  let other: string | undefined;
  const writer = await poll(waitMs, 2_000, async () => {
    assertNotStopped();
    other = await lockHolder(member);
    // This host's own lock was left by a run that died within the last 20 s: two never run at the same time.
    const isOwn = other?.startsWith(self) ?? false;
    if (other === undefined || isOwn) {
      const taken = await member.change(what, async (writer) => {
        if (isOwn) await stop(writer);
        other = await start(writer, `${self}${work}`);
        return other === undefined ? writer : undefined;
      });
      if (taken) return taken;
    }
    doing(`${other}; waiting for the lock`);
    return undefined;
  });
  if (!writer) throw locked(other ?? "another host", waitMs);
  let renewed: Promise<unknown> = Promise.resolve();
  const stopRenewing = clock.every(RENEW_MS, () => {
    // Part of the same change. A single failure does not matter.
    renewed = writer.run(["systemctl", "restart", LOCK_UNIT], { timeoutMs: 10_000 }).catch(() => undefined);
  });
  return {
    release: async () => {
      stopRenewing();
      await renewed;
      await member.change(what, async (writer) => {
        // After 20 s without a connection to the member another host may have it.
        const holder = await lockHolder(writer);
        if (holder?.startsWith(self) ?? true) await stop(writer);
      });
    },
  };
}

/** Does something under the lock, and always releases it. */
export async function withClusterLock<T>(
  member: Host,
  holder: LockHolder,
  timeouts: LockTimeouts,
  work: () => Promise<T>,
): Promise<T> {
  const lock = await takeClusterLock(member, holder, timeouts);
  try {
    return await work();
  } finally {
    // If that fails, it ends by itself.
    await lock.release().catch(() => undefined);
  }
}

/**
 * Which host holds the lock on this member and for what, such as "pve3 (100.64.0.3) is joining"; undefined when it is
 * free. It is not free while the guard of a tuning is active there, since that guard knows only the old node list.
 */
export async function lockHolder(member: Pick<Reader, "run">): Promise<string | undefined> {
  const { stdout } = await member.run(
    ["systemctl", "show", LOCK_UNIT, GUARD_UNIT, "--property=Id,LoadState,Description,UnitFileState"],
    { timeoutMs: 15_000 },
  );
  const units = stdout.split("\n\n");
  const lock = units.find((unit) => unit.includes(`Id=${LOCK_UNIT}`));
  if (lock && /^LoadState=loaded$/m.test(lock)) {
    return /^Description=([ -~]{1,200})$/m.exec(lock)?.[1] ?? "another host is joining";
  }
  const guard = units.find((unit) => unit.includes(`Id=${GUARD_UNIT}`));
  const isGuarded = guard !== undefined && /^UnitFileState=enabled$/m.test(guard);
  return isGuarded ? "new corosync timeouts have not been confirmed yet" : undefined;
}

const LOCK_UNIT = "tailmox-join-lock.service";
/** Watches corosync's new timers on every member until they are confirmed (src/links/tune/tune-guard.ts). */
export const GUARD_UNIT = "tailmox-tune.service";

const LASTS_S = 20;
const RENEW_MS = 5_000;

/**
 * undefined when this host has the lock now; else the host that was faster. Throws E_JOIN_LOCKED where it cannot be
 * taken at all.
 */
async function start(writer: Writer, description: string): Promise<string | undefined> {
  const { exitCode, stderr } = await writer.run(
    [
      ...["systemd-run", "--quiet", "--collect", `--unit=${LOCK_UNIT}`, `--description=${description}`],
      // Otherwise each renewal would be in the journal.
      "--property=LogLevelMax=notice",
      // Setting the clock does not change it (nanosleep(2)).
      ...["--", "sleep", `${LASTS_S}`],
    ] as const,
    { timeoutMs: 20_000 },
  );
  if (exitCode === 0) return undefined;
  const faster = await lockHolder(writer);
  if (faster !== undefined) return faster;
  throw new UserError("E_JOIN_LOCKED", `could not acquire the join lock on ${writer.name}`, {
    likely: stderr.trim() || "systemd-run printed no error message",
    fix: `on ${writer.name}, check systemctl status, then run the same command again`,
  });
}

async function stop(writer: Writer): Promise<void> {
  await writer.run(["systemctl", "stop", LOCK_UNIT], { timeoutMs: 20_000 });
}

function locked(other: string, waitMs: number): UserError {
  return new UserError("E_JOIN_LOCKED", `${other}; gave up after ${waitMs / 1000} s`, {
    likely: "only one change to the nodes or the corosync settings of a cluster can run at a time",
    fix: "wait until it has finished, then run the same command again",
  });
}
