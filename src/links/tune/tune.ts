import type { Cluster } from "../../cluster/cluster.ts";
import { messageOf, UserError } from "../../errors.ts";
import { clock, isoNow } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { pollUntil, waitFor } from "../../host/run.ts";
import type { ShownStep, StepDisplay } from "../../host/ui.ts";
import type { ConfEdit } from "../../pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../pve/corosync/files.ts";
import { readCorosyncState, reloadAll } from "../../pve/corosync/runtime.ts";
import { writeState } from "../../state/records/access.ts";
import { TUNE_STATE, type TuneRecord } from "../../state/records/tune.ts";
import type { TotemSettings, TuneTexts } from "../forecast/timers.ts";
import { faults } from "./nodes.ts";
import { armTuneGuard, disarmTuneGuard, guardDirectory, isGuarded } from "./tune-guard.ts";
import { countsOf, watchRing } from "./watch.ts";

// A tuning changes corosync's timeouts on a running cluster, and ends with the same settings on all nodes whatever
// happens. It holds the cluster lock throughout, because the saved files have the present node list, and HA is disarmed.
//
// 1. Arm. Every node gets a rollback service (tune-guard.ts) and three files: old, new, and the old settings with the
//    highest config_version. If one service does not start, all are removed and nothing has changed.
// 2. Publish. The new file replaces /etc/pve/corosync.conf, and every corosync reloads it.
// 3. Watch. The membership and the links must stay unchanged for 20 s (watch.ts), and the operator must agree.
// 4. Confirm. The tuning's ID is written to /etc/pve. Each rollback service sees it and removes itself.
//
// After a failure in steps 2 to 4, this process publishes the old settings. If it cannot, because it was killed or the
// quorum is gone, the rollback services do so: at their deadline, after 20 s without quorum, or after a reboot.

/** A change of the totem settings on all nodes. */
export interface Tuning {
  readonly id: string;
  readonly texts: TuneTexts;
  readonly settings: { readonly old: TotemSettings; readonly new: TotemSettings };
  /** The changed keys with their old and new values, which are recorded for `--undo`. */
  readonly edits: { readonly old: ConfEdit; readonly new: ConfEdit };
  readonly confirmWithinMs: number;
}

interface TuneUi {
  readonly display: StepDisplay;
  /** Asks whether to keep the settings after 20 s of stability. The answer is due within `ms`. */
  readonly keep: (ms: number) => Promise<boolean>;
}

/** The confirmation is written this long before the deadline, so that it arrives before any node rolls back. */
const MARGIN_MS = 20_000;

/**
 * Runs a tuning on `nodes`, which are all nodes that are online. Throws E_TUNE_TAKEN_BACK after a rollback. After any
 * other error, such as E_JOIN_LOCKED or E_TUNE_GUARD, corosync.conf is unchanged.
 */
export function tuneNodes(
  cluster: Cluster,
  nodes: readonly Host[],
  tuning: Tuning,
  ui: TuneUi,
): Promise<void> {
  const arming = ui.display.step(
    "1 of 4",
    `arming automatic rollback on ${nodes.length} nodes`,
    "usually 3 s",
  );
  const work = async () => {
    await cluster.corosync.untilUnlocked(arming.update);
    await cluster.corosync.assertUnchanged(tuning.texts.old);
    await cluster.ha.withDisarmed(arming.update, () => tuneUnderLock(cluster, nodes, tuning, ui, arming));
  };
  const options = { waitMs: 300_000, onProgress: arming.update, reached: nodes };
  return cluster.withLock("is changing corosync's timeouts", work, options);
}

async function tuneUnderLock(
  cluster: Cluster,
  all: readonly Host[],
  tuning: Tuning,
  { display, keep }: TuneUi,
  arming: ShownStep,
): Promise<void> {
  const { here, corosync } = cluster;
  const { texts, settings, edits, id } = tuning;
  const before = countsOf(await Promise.all(all.map(readCorosyncState)));
  const started = clock.monotonic();
  const deadline = started + tuning.confirmWithinMs - MARGIN_MS;
  await armAll(here, all, tuning);
  arming.ok("armed; the old settings return unless you confirm");

  try {
    const writing = display.step("2 of 4", "updating corosync.conf on all nodes", "usually 3 s");
    const undo = `tailmox tune --undo; the old file is in ${guardDirectory({ id })}`;
    await corosync.publish(texts.old, texts.new, { what: `settings of tune ${id}`, undo });
    writing.ok("written and reloaded");

    const watching = display.step("3 of 4", "checking that the cluster is stable", "usually 25 s");
    const spec = { conf: texts.new, settings: settings.new, before, deadline, back: texts.back };
    const onTimersLag = () => reloadAll(here);
    await watchRing(all, spec, { onProgress: watching.update, onTimersLag });
    watching.ok("stable for 20 s");
    if (!(await keep(deadline - clock.monotonic()))) throw new Error("you did not confirm them");

    const confirming = display.step("4 of 4", "confirming", "usually 5 s");
    const last = faults(await Promise.all(all.map(readCorosyncState)), spec);
    if (last[0] !== undefined) throw new Error(last[0]);
    if ((await corosync.read()) !== texts.new) throw new Error(`${MASTER_CONF} no longer contains them`);
    if (clock.monotonic() > deadline + MARGIN_MS / 2) throw new Error("they were not confirmed in time");
    await confirm(here, { id, by: here.name, old: edits.old, new: edits.new });
    const left = await guardsLeft(all, 40_000);
    confirming.ok(
      left.length === 0
        ? "confirmed"
        : `confirmed; the rollback service on ${left.join(", ")} will stop shortly`,
    );
  } catch (error) {
    throw await rollBack(cluster, all, tuning, error, display);
  }
}

/** Arms the rollback on all nodes or on none. */
async function armAll(here: Host, all: readonly Host[], tuning: Tuning): Promise<void> {
  const withinS = Math.round(tuning.confirmWithinMs / 1000);
  // This node acts first if several could.
  const ranked = [here, ...all.filter(({ name }) => name !== here.name)];
  const armed = await Promise.allSettled(
    ranked.map((host, rank) => armTuneGuard(host, { id: tuning.id, rank, withinS }, tuning.texts)),
  );
  const failed = armed.find((one) => one.status === "rejected");
  if (failed === undefined) return;
  // A service that cannot be removed finds that nothing was changed, and exits by itself.
  await Promise.allSettled(all.map(disarmTuneGuard));
  throw failed.reason;
}

async function confirm(here: Host, record: Omit<TuneRecord, "schemaVersion" | "time">): Promise<void> {
  const time = isoNow();
  const change = { what: `confirm tune ${record.id}`, undo: "tailmox tune --undo" };
  try {
    // It is tried only once, because a confirmation that arrives after the deadline would race with the rollback.
    await here.change(change, (writer) =>
      writeState(writer, TUNE_STATE, { schemaVersion: 1, time, ...record }, 0),
    );
  } catch (cause) {
    if (!(cause instanceof UserError) || cause.code !== "E_PVE_WRITE") throw cause;
    throw new UserError("E_TUNE_WRITE", "the confirmation could not be written to /etc/pve", {
      likely: cause.likely,
      fix: "check pvecm status on this node; the automatic rollback restores the old settings",
      cause,
    });
  }
}

/** Waits up to `ms` for the rollback services to exit, and returns the nodes on which they are still running. */
function guardsLeft(all: readonly Host[], ms: number): Promise<string[]> {
  const read = async () => {
    const guarded = await Promise.all(all.map(isGuarded));
    return all.filter((_, index) => guarded[index]).map(({ name }) => name);
  };
  return pollUntil(ms, 1_000, read, ({ length }) => length === 0);
}

/**
 * Restores the old settings through /etc/pve, or leaves that to the rollback services if there is no quorum. It waits
 * until all nodes have them, and returns the error to throw.
 */
async function rollBack(
  { here, corosync }: Cluster,
  all: readonly Host[],
  { id, texts, confirmWithinMs }: Tuning,
  cause: unknown,
  display: StepDisplay,
): Promise<UserError> {
  const shown = display.step("4 of 4", "restoring the old settings", "usually 5 s, or 40 s without quorum");
  const why = messageOf(cause);
  const isOld = (await corosync.read().catch(() => undefined)) === texts.old;
  // /etc/pve may have lost a change that corosync has (docs/dev/facts/proxmox.md#corosync-conf).
  const own = isOld ? await Promise.all(all.map((host) => host.text(LOCAL_CONF).catch(() => undefined))) : [];
  const isUnchanged = isOld && !own.includes(texts.new) && !own.includes(texts.back);
  try {
    if (isUnchanged) await Promise.all(all.map(disarmTuneGuard));
    else {
      const what = `the old settings, tune ${id} was not confirmed`;
      await corosync.publish(isOld ? texts.old : texts.new, texts.back, { what, undo: "tailmox tune" });
      // Up to corosync 3.1.10, timeouts that are derived from the token take effect only at the second reload.
      await clock.sleep(3_000);
      await reloadAll(here);
    }
  } catch (error) {
    shown.update(`waiting for the automatic rollback: ${messageOf(error)}`);
  }
  // The running timeouts may have been derived from an even older token, so they are not compared.
  const wanted = { conf: isUnchanged ? texts.old : texts.back };
  let left = ["no node responds"];
  await waitFor(confirmWithinMs + 150_000, 2_000, async () => {
    left = faults(await Promise.all(all.map(readCorosyncState)), wanted);
    if (left[0] !== undefined) shown.update(left[0]);
    return left.length === 0;
  });
  const guards = left.length === 0 ? await guardsLeft(all, 40_000) : [];
  if (left.length === 0) shown.ok("restored on all nodes");
  const still = [...left, ...guards.map((name) => `the rollback service on ${name} is still running`)];
  return new UserError("E_TUNE_TAKEN_BACK", `the new settings were rolled back: ${why}`, {
    likely:
      still.length === 0
        ? "all nodes have the old settings again, and the cluster is quorate"
        : `not all nodes have the old settings yet: ${still.slice(0, 4).join("; ")}`,
    fix: `on this node, check tailmox status and journalctl -u tailmox-tune; both versions of the file are in ${guardDirectory({ id })}`,
    cause,
  });
}
