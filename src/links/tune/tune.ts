import { z } from "zod";
import { messageOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { readState, type StateFile } from "../../host/state-file.ts";
import type { ShownStep, StepDisplay } from "../../host/ui.ts";
import { type ConfEdit, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { withHaDisarmed } from "../../pve/ha/ha.ts";
import { withClusterLock } from "../../pve/lock.ts";
import type { TotemSettings } from "../forecast/timers.ts";
import { faults, readCorosyncState } from "./nodes.ts";
import { assertConf, publishConf, putFile, reloadAll, untilConfUnlocked } from "./publish.ts";
import {
  armTuneGuard,
  disarmTuneGuard,
  type GuardTexts,
  guardFolder,
  isGuarded,
  LOCAL_CONF,
  MASTER_CONF,
  TUNE_RECORD,
} from "./tune-guard.ts";
import { countsOf, type Watched, watchRing } from "./watch.ts";

/** A change of the totem settings of all members. */
interface Tuning {
  readonly id: string;
  readonly texts: GuardTexts;
  readonly settings: { readonly old: TotemSettings; readonly new: TotemSettings };
  /** For the record: the keys as they were, and as they will be. */
  readonly edits: { readonly old: ConfEdit; readonly new: ConfEdit };
  readonly confirmWithinMs: number;
}

interface TuneUi {
  readonly display: StepDisplay;
  /** Whether to keep what was watched for 20 s; a person is given `ms` to answer. */
  readonly keep: (watched: Watched & { kind: "quiet" }, ms: number) => Promise<boolean>;
}

/** Left of the guards' time when the confirmation is written: it must come before they act. */
const MARGIN_MS = 20_000;

/** How long to wait for hosts that are joining. */
const JOINS_MS = 300_000;

/**
 * Changes the settings of a running cluster so that all members end with the same ones: first the guards, then the
 * file, then it watches the ring, and then comes the confirmation, after which the guards stop. All under the join
 * lock: the guards know the present node list, and do not restore a longer one. Throws E_JOIN_LOCKED, E_TUNE_GUARD and
 * the like (nothing was changed) or E_TUNE_TAKEN_BACK.
 */
export async function tuneNodes(
  here: Host,
  hosts: ReadonlyMap<string, Host>,
  tuning: Tuning,
  ui: TuneUi,
): Promise<Watched> {
  const arming = ui.display.step("1 of 4", `arming automatic rollback on ${hosts.size} nodes`, "usually 3 s");
  const nodes = [...(parseCorosyncConf(tuning.texts.old)?.nodes ?? [])].sort((a, b) => a.id - b.id);
  const keeper = hosts.get(nodes[0]?.name ?? "");
  const address = nodes.find(({ name }) => name === here.name)?.links.get(0);
  if (!keeper || address === undefined) {
    throw new UserError("E_INTERNAL", "the nodes to tune do not match those in corosync.conf", {
      likely: "a bug in tailmox; nothing was changed",
      fix: "please report this with the log",
    });
  }
  const holder = { name: here.name, address, work: "is changing corosync's timeouts" };
  return withClusterLock(keeper, holder, { waitMs: JOINS_MS, doing: arming.update }, async () => {
    await untilConfUnlocked(here, arming.update);
    await assertConf(here, tuning.texts.old);
    return withHaDisarmed(here, arming.update, () =>
      tuneUnderLock(here, [...hosts.values()], tuning, ui, arming),
    );
  });
}

async function tuneUnderLock(
  here: Host,
  all: readonly Host[],
  tuning: Tuning,
  { display, keep }: TuneUi,
  arming: ShownStep,
): Promise<Watched> {
  const { texts, settings, edits, id } = tuning;
  const before = countsOf(await Promise.all(all.map(readCorosyncState)));
  const started = clock.monotonic();
  const deadline = started + tuning.confirmWithinMs - MARGIN_MS;
  await armAll(here, all, tuning);
  arming.ok("armed; the old settings return unless you confirm");

  try {
    const writing = display.step("2 of 4", "updating corosync.conf on all nodes", "usually 3 s");
    const undo = `tailmox tune --undo; the old file is in ${guardFolder({ id })}`;
    await publishConf(here, texts.old, texts.new, { what: `settings of tune ${id}`, undo });
    writing.ok("written and reloaded");

    const watching = display.step("3 of 4", "checking that the cluster is stable", "usually 25 s");
    const spec = { conf: texts.new, settings: settings.new, before, deadline, back: texts.back };
    const stuck = () => reloadAll(here);
    const watched = await watchRing(all, spec, { doing: watching.update, stuck });
    if (watched.kind === "bad") throw new Worse(watched.why);
    watching.ok("stable for 20 s");
    if (!(await keep(watched, deadline - clock.monotonic()))) throw new Worse("you did not confirm them");

    const confirming = display.step("4 of 4", "confirming", "usually 5 s");
    const last = faults(await Promise.all(all.map(readCorosyncState)), {
      conf: texts.new,
      settings: settings.new,
    });
    if (last[0] !== undefined) throw new Worse(last[0]);
    if ((await here.text(MASTER_CONF)) !== texts.new)
      throw new Worse(`${MASTER_CONF} no longer contains them`);
    if (clock.monotonic() > deadline + MARGIN_MS / 2) throw new Worse("they were not confirmed in time");
    await confirm(here, { id, by: here.name, old: edits.old, new: edits.new });
    const left = await guardsLeft(all, 40_000);
    confirming.ok(
      left.length === 0
        ? "confirmed"
        : `confirmed; the rollback service on ${left.join(", ")} will stop shortly`,
    );
    return watched;
  } catch (error) {
    throw await takeBack(here, all, tuning, error, display);
  }
}

/** The new settings are not better, or were not confirmed: not an error of tailmox. */
class Worse extends Error {}

/** All guards or none: if one does not start, the others are removed again. */
async function armAll(here: Host, all: readonly Host[], tuning: Tuning): Promise<void> {
  const withinS = Math.round(tuning.confirmWithinMs / 1000);
  // This host is the first to act where several could.
  const ranked = [here, ...all.filter(({ name }) => name !== here.name)];
  const armed = await Promise.allSettled(
    ranked.map((host, rank) => armTuneGuard(host, { id: tuning.id, rank, withinS }, tuning.texts)),
  );
  const failed = armed.find((one) => one.status === "rejected");
  if (failed === undefined) return;
  // One that cannot be removed sees that nothing was changed, and stops by itself.
  await Promise.allSettled(all.map(disarmTuneGuard));
  throw failed.reason;
}

async function confirm(here: Host, record: Omit<TuneRecord, "schemaVersion" | "time">): Promise<void> {
  const time = new Date(clock.now()).toISOString();
  await here.change({ what: `confirm tune ${record.id}`, undo: "tailmox tune --undo" }, (writer) =>
    writeRecord(writer, { schemaVersion: 1, time, ...record }),
  );
}

/** The names of the members whose guard is still there after at most `ms`. */
async function guardsLeft(all: readonly Host[], ms: number): Promise<string[]> {
  let left: string[] = [];
  await poll(ms, 1_000, async () => {
    const guarded = await Promise.all(all.map(isGuarded));
    left = all.filter((_, place) => guarded[place]).map(({ name }) => name);
    return left.length === 0 ? true : undefined;
  });
  return left;
}

/**
 * Restores the old settings on all members: through /etc/pve where there is quorum, else the guards do it one by one.
 * Waits until all have them. Gives the error to throw.
 */
async function takeBack(
  here: Host,
  all: readonly Host[],
  { id, texts, settings, confirmWithinMs }: Tuning,
  cause: unknown,
  display: StepDisplay,
): Promise<UserError> {
  const shown = display.step("4 of 4", "restoring the old settings", "usually 5 s, or 40 s without quorum");
  const why = messageOf(cause);
  const isOld = (await here.text(MASTER_CONF).catch(() => undefined)) === texts.old;
  // /etc/pve may have lost a change that corosync has (docs/facts/proxmox.md#corosync-conf).
  const own = isOld ? await Promise.all(all.map((host) => host.text(LOCAL_CONF).catch(() => undefined))) : [];
  const isUnchanged = isOld && !own.includes(texts.new) && !own.includes(texts.back);
  try {
    if (isUnchanged) await Promise.all(all.map(disarmTuneGuard));
    else {
      const what = `the old settings, tune ${id} was not confirmed`;
      await publishConf(here, isOld ? texts.old : texts.new, texts.back, { what, undo: "tailmox tune" });
      // Timers that follow from the token lag one reload up to corosync 3.1.10.
      await clock.sleep(3_000);
      await reloadAll(here);
    }
  } catch (error) {
    shown.update(`waiting for the automatic rollback: ${messageOf(error)}`);
  }
  const wanted = { conf: isUnchanged ? texts.old : texts.back, settings: settings.old };
  let left = ["no node responds"];
  await poll(confirmWithinMs + 150_000, 2_000, async () => {
    left = faults(await Promise.all(all.map(readCorosyncState)), wanted);
    // Timers that followed from an older token may differ from these settings: that was so before.
    left = left.filter((fault) => !fault.includes("runtime."));
    if (left[0] !== undefined) shown.update(left[0]);
    return left.length === 0 ? true : undefined;
  });
  const guards = left.length === 0 ? await guardsLeft(all, 40_000) : [];
  if (left.length === 0) shown.ok("restored on all nodes");
  const still = [...left, ...guards.map((name) => `the rollback service on ${name} is still running`)];
  return new UserError("E_TUNE_TAKEN_BACK", `the new settings were rolled back: ${why}`, {
    likely:
      still.length === 0
        ? "all nodes have the old settings again, and the cluster is quorate"
        : `not all nodes have the old settings yet: ${still.slice(0, 4).join("; ")}`,
    fix: `on this node, check tailmox status and journalctl -u tailmox-tune; both versions of the file are in ${guardFolder({ id })}`,
    cause,
  });
}

const values = z.record(z.string(), z.int().min(0).nullable());
const edit = z.object({ totem: values, link: values });
const recordJson = z.object({
  schemaVersion: z.literal(1),
  id: z.string(),
  time: z.string(),
  by: z.string(),
  old: edit,
  new: edit,
});

/** The last tuning that was confirmed: what it set, and what was there before. */
type TuneRecord = z.output<typeof recordJson>;

/**
 * The confirmation: one file of /etc/pve, written whole under another name and renamed, so that every member sees it
 * or none does. The guards look for `"id": "ID"` in it.
 */
async function writeRecord(writer: Writer, record: TuneRecord): Promise<void> {
  const unfinished = `${TUNE_RECORD}.new`;
  await putFile(writer, unfinished, `${JSON.stringify(record, null, 2)}\n`);
  const { exitCode, stderr } = await writer.run(["mv", "-f", "-T", unfinished, TUNE_RECORD], {
    timeoutMs: 30_000,
  });
  if (exitCode === 0) return;
  throw new UserError("E_TUNE_WRITE", "the confirmation could not be written to /etc/pve", {
    likely: stderr.trim() || "the cluster lost quorum during the write",
    fix: "check pvecm status on this node; the automatic rollback restores the old settings",
  });
}

export const TUNE_STATE: StateFile<TuneRecord> = {
  path: TUNE_RECORD,
  schema: recordJson,
  records: "the corosync timeouts from before the last tailmox tune",
  fix: `rm ${TUNE_RECORD}. The current timeouts stay, but that change can no longer be undone; tailmox tune --to pve-9 sets Proxmox's defaults`,
  code: "E_TUNE_NO_RECORD",
};

/** The last tuning of this cluster. Throws E_TUNE_NO_RECORD. */
export async function readRecord(reader: Reader): Promise<TuneRecord> {
  const record = await readState(reader, TUNE_STATE);
  if (record) return record;
  throw new UserError("E_TUNE_NO_RECORD", "there is no change by tailmox tune to undo", {
    likely: "no run of tailmox tune has been confirmed on this cluster",
    fix: "to set Proxmox's defaults, run tailmox tune --to pve-9",
  });
}
