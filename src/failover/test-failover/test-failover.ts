import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { changedSettings } from "../../cluster/guests/left-out.ts";
import { whyNotReached } from "../../cluster/guests/reach.ts";
import { allowIdMap } from "../../cluster/replicas/id-maps.ts";
import { attachTestClones, deleteTestClones, mirrorsOf } from "../../directories/clones.ts";
import { reasonOf, UserError } from "../../errors.ts";
import { formatGuests, isWarning, timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped, interrupted, stopAsked } from "../../host/interrupt.ts";
import { detail } from "../../host/plan.ts";
import { poll, waitFor } from "../../host/run.ts";
import { applySteps, type Step } from "../../host/step.ts";
import { agreed, type Ui } from "../../host/ui.ts";
import { formatAdjustments, isRisky } from "../../placement/assessment.ts";
import { readGuestNumbers } from "../../pve/files/pve-files.ts";
import { editPveFile } from "../../pve/files/write.ts";
import {
  type GuestVolume,
  nextSettings,
  parseGuestConfig,
  type Settings,
  systemDiskOf,
} from "../../pve/guests/config.ts";
import { configPath, type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { stopInstance } from "../../pve/guests/instance.ts";
import { settingsAt } from "../../pve/guests/snapshots.ts";
import { datasetIn, datasetsIn } from "../../pve/guests/storage.ts";
import { addressOf, type ClusterConfig, type PveNode, readClusterConfig } from "../../pve/nodes.ts";
import { isKnownKey } from "../../pve/traits/config-keys.ts";
import { recordTestFailovers, UNDO } from "../../state/records/failover-file.ts";
import {
  FIRST_TEST_VMID,
  TESTS_STATE,
  type TestFailover,
  type TestResult,
  testResultOf,
} from "../../state/records/scheduled-tests.ts";
import { TEST_HOOKSCRIPTS } from "../../state/settings/keys.ts";
import { readSettings } from "../../state/settings/settings.ts";
import { driver } from "../../storage/disks.ts";
import { TEST_INFIX } from "../../storage-tools/volume-names.ts";
import { findVersion } from "../../versions/choose.ts";
import { cloneVersion, cloneVolumes } from "../../versions/clone.ts";
import { cloneConfig, isClone, ownDisks, testGuestOf } from "../../versions/clone-config.ts";
import type { FailoverOptions } from "../failover.ts";
import { discardRestore, restoreDisks, stopSpare, withRestoredDisks } from "../from-backup/restore.ts";
import { formatExpectedTime, type Restore } from "../from-backup/restore-plan.ts";
import {
  assertSelectable,
  formatCandidates,
  guestsOn,
  isChosen,
  skippedGuests,
  skippedRouters,
} from "../plan/find.ts";
import { type Allowances, dataRisks, type Planned, planStarts } from "../plan/place.ts";
import { leftoverSteps } from "../restore-steps.ts";
import { type BootSign, bootSignOf } from "./boot-sign.ts";
import { withRoom } from "./clone-space.ts";
import { readTestSurvey } from "./supposed.ts";

/** `words` is the sign of life that the clone gave, or the reason why it failed. */
export type GuestResult = TestFailover["guests"][number];

/** How long a clone may take to boot, unless the user allows more. */
export const BOOT_MS = 180_000;

export const CLONES_ARE_ISOLATED = detail(
  "The clones have no network, no passed-through devices and no host directories. " +
    "A mirrored bind mount is cloned too. The guests and their replicas are not affected.",
);

interface CloneOptions {
  readonly waitMs: number;
  /** It overrides the setting test-failover-hookscripts. */
  readonly skipHookscripts?: boolean;
  /** The clone gets the first free VMID from this one on. */
  readonly firstVmid?: number;
  /** It is asked during a restore, before the clone starts and while it boots. The test fails as soon as it returns true. */
  readonly mustEnd?: () => Promise<boolean>;
}

export type TestOptions = FailoverOptions &
  CloneOptions & {
    /** A guest that would start without any trouble gets no line before the plan. */
    readonly warnsOnly?: boolean;
  };

/**
 * Boots a clone of each replica or backup on the node where a failover would start the guest, one at a time, and deletes it
 * again. `lost` are the nodes that fail together, and `options.node` is their name in messages. Returns a report for each,
 * or undefined for a dry run.
 */
export async function testFailovers(
  cluster: Cluster,
  options: TestOptions,
  lost: readonly string[],
  ui: Ui,
): Promise<TestFailover[] | undefined> {
  const { node } = options;
  const config = await cluster.config();
  for (const name of lost) addressOf(config, name);
  const own = (await Promise.all(lost.map((name) => guestsOn(config, name)))).flat();
  assertSelectable(
    config,
    options,
    own.map(({ id }) => id),
    lost,
  );
  const phase = ui.progress.phase("Guests", "checking their replicas");
  const facts = await readClusterFacts(cluster.here);
  const routers = skippedRouters(options, facts, own);
  const chosen = own.filter((guest) => isChosen(options, facts, guest) && !routers.includes(guest));
  const others = [...config.members.keys()].filter((name) => !lost.includes(name));
  const remaining = (await Promise.all(others.map((name) => cluster.node(name).catch(() => [])))).flat();
  const { placed, left, testable: clonable } = await planTests(cluster, lost, remaining, chosen, options);
  const { fitting: testable, notes } = await withRoom(
    cluster,
    clonable,
    options.acceptRisks.includes("disk-space"),
  );
  phase[left.length > 0 ? "warn" : "ok"](`${testable.length} to test`);
  ui.progress.note(
    ...formatCandidates({
      placed: testable,
      left,
      byHa: [],
      isTest: true,
      routers,
      unchosen: skippedGuests(options, facts, own),
    }).filter((line) => !options.warnsOnly || isWarning(line)),
    ...placed
      .filter((one) => !clonable.includes(one))
      .map(({ guest }) => `${guest.title} is not tested: only disks on ZFS or LVM-thin can be cloned`),
    ...new Set(
      testable.flatMap(({ cards }) =>
        cards.flatMap(({ kind, fix }) => (fix && kind !== "unreachable" ? `Fix: ${fix}` : [])),
      ),
    ),
    ...notes,
  );
  const guests = left.map(
    ({ guest, why }): GuestResult => ({
      guest: guest.id,
      on: null,
      ok: false,
      words: why,
      startMs: 0,
      ageMs: 0,
    }),
  );
  const atMs = clock.now();
  const reports = () =>
    lost.map((name) => ({
      node: name,
      atMs,
      guests: guests.filter(({ guest }) => config.homes.get(guest) === name),
    }));
  const leftovers = (await Promise.all(remaining.map(({ name }) => cluster.guests.list(name))))
    .flat()
    .filter(isClone);
  const steps = [
    ...leftovers.map((clone) => deleteLeftover(cluster, clone)),
    ...(await leftoverSteps(cluster, remaining, lost)),
    ...testable.map((one) => testGuest(cluster, one, options, guests)),
  ];
  if (steps.length + guests.length === 0) return reports();
  const losses = [
    CLONES_ARE_ISOLATED,
    ...formatHookscripts(testable, await runsHookscripts(cluster, options)),
  ];
  // The test asks for the same consent as the failover, so that it does not pass for a guest that would be left.
  const risks = dataRisks(testable, options);
  const plan = { command: options.command, title: `Plan: test a failover of ${node}`, steps, losses, risks };
  if (!(await agreed(plan, options, ui))) return undefined;
  await applySteps(cluster.here, steps, ui.progress);
  assertNotStopped();
  await recordTestFailovers(cluster.here, lost, reports());
  await updateScheduled(cluster, guests);
  return reports();
}

/** Places the guests of the `lost` nodes as their failover would, and finds those of which a clone can be made. */
export async function planTests(
  cluster: Cluster,
  lost: readonly string[],
  hosts: readonly PveNode[],
  chosen: readonly GuestSetup[],
  options: Allowances & Pick<TestOptions, "node">,
) {
  const config = await cluster.config();
  const remaining = hosts.filter(({ name }) => !lost.includes(name));
  const survey = await readTestSurvey(cluster, remaining, chosen, lost, options.node);
  const { placed, left } = await planStarts(cluster, remaining, survey, chosen, options);
  const testable = placed.filter((one) => {
    const settings = adjustedSettings(one);
    const cloned = clonedDisks(config, settings).map(({ slot }) => slot);
    const needed = ownDisks(settings).filter(
      ({ slot, role }) => role === "firmware" || slot === systemDiskOf({ settings })?.slot,
    );
    return one.restore || (cloned.length > 0 && needed.every(({ slot }) => cloned.includes(slot)));
  });
  return { placed, left, testable };
}

/** The clone does without a data disk on shared storage, which the real guest is using. */
function clonedDisks({ storages }: ClusterConfig, settings: Settings): GuestVolume[] {
  return ownDisks(settings).filter(({ volid }) => datasetIn(storages, volid));
}

/** The settings with which the real failover would start the guest. */
function adjustedSettings({ guest, adjustments, corrections, point }: Planned): Settings {
  const settings = point ? settingsAt(point.text, point.section) : nextSettings(guest);
  return changedSettings(settings, [...(point ? [] : corrections.sizes), ...adjustments]);
}

/** A test by hand ends the failure of a scheduled one. It adds no guest, because the schedule may not cover it. */
function updateScheduled(cluster: Cluster, guests: readonly GuestResult[]): Promise<void> {
  const updated = (last: TestResult) => {
    const tried = guests.find(({ guest, on }) => guest === last.guest && on !== null);
    return tried ? testResultOf(tried, clock.now()) : last;
  };
  return cluster
    .state(TESTS_STATE)
    .update(
      { what: "update the results of the scheduled tests", undo: UNDO },
      (tests) => tests && { ...tests, testResults: tests.testResults.map(updated) },
    );
}

/** A hookscript runs as root, and can affect the real guests, so no test runs one unless the owner has chosen that. */
async function runsHookscripts({ here }: Cluster, { skipHookscripts }: CloneOptions): Promise<boolean> {
  return !skipHookscripts && (await readSettings(here)).peek(TEST_HOOKSCRIPTS) === true;
}

function formatHookscripts(testable: readonly Planned[], areRun: boolean): string[] {
  const ids = testable.filter((one) => adjustedSettings(one).has("hookscript")).map(({ guest }) => guest.id);
  if (ids.length === 0) return [];
  return [
    !areRun
      ? `No hookscript is run, so the test does not show whether ${formatGuests(ids)} would fail at one. To run them as root in every test: tailmox config set ${TEST_HOOKSCRIPTS.key} on`
      : `!! Proxmox runs the hookscript of ${formatGuests(ids)} as root when the clone starts and stops, with the ` +
        "clone's VMID. Whatever the script does can affect the node and the real guests. To prevent that, add --skip-hookscripts.",
  ];
}

/** Starts a clone whose disks are ready, and waits until it has booted. `untried` is as in `cloneConfig`. */
type Boot = (host: Host, clone: GuestSetup, untried: readonly string[], dataMs: number) => Promise<void>;

export function testGuest(
  cluster: Cluster,
  planned: Planned,
  options: CloneOptions,
  results: GuestResult[],
): Step {
  const { guest, node: target, unknowns, restore } = planned;
  return {
    name: `guest ${guest.id}`,
    code: "test-guest",
    title: `${restore ? "restore" : "start"} a clone of ${guest.title} on ${target}, check that it boots, and delete it`,
    usually: restore ? formatExpectedTime(restore) : "usually under 1 min",
    optional: guest.id,
    do: async (_, onProgress) => {
      const result: GuestResult = { guest: guest.id, on: target, ok: false, words: "", startMs: 0, ageMs: 0 };
      results.push(result);
      const expected = await bootSignOf(cluster, guest);
      const beganMs = clock.now();
      let cloneId: string | undefined;
      const boot: Boot = async (host, clone, lacking, dataMs) => {
        result.ageMs = beganMs - dataMs;
        if (await options.mustEnd?.()) throw interrupted("between");
        await allowIdMap(host, guest);
        cloneId = clone.id;
        const attached = await attachTestClones(cluster, planned, clone);
        const untried = lacking.filter((key) => !attached.includes(key));
        await cluster.guests.start(host, clone).catch(blameHookscript);
        onProgress("waiting for it to boot");
        const sign = await waitForBoot(cluster, expected, host, clone, options);
        assertChecked(unknowns);
        result.words = sign + formatLacking(planned) + formatUntried(guest, untried);
        Object.assign(result, { ok: true, startMs: clock.now() - beganMs });
      };
      const adjusted = { ...guest, settings: adjustedSettings(planned) };
      try {
        if (restore) await bootRestored(cluster, adjusted, restore, options, boot, onProgress);
        else await bootReplica(cluster, adjusted, planned, options, boot);
      } catch (error) {
        Object.assign(result, { ok: false, words: reasonOf(error) });
        throw error;
      } finally {
        // The timer deletes what a failure leaves.
        if (cloneId !== undefined && mirrorsOf(planned).length > 0)
          await deleteTestClones(cluster, target, cloneId).catch(() => undefined);
      }
      return `${result.words} after ${timeSpan(result.startMs)}`;
    },
  };
}

/** A passed test must not suggest that the guest would have all of its data, or could be reached. */
function formatLacking({ adjustments, cards }: Planned): string {
  const why = whyNotReached(cards);
  return [
    formatAdjustments(adjustments.filter(isRisky)),
    why && `NOT REACHABLE after a real failover: ${why}`,
  ]
    .map((text) => (text ? ` (${text})` : ""))
    .join("");
}

function formatUntried({ tool }: GuestSetup, untried: readonly string[]): string {
  const groups = Map.groupBy(untried, (key) =>
    isKnownKey(tool, key) ? "checked, but not tried" : "unknown to tailmox, and not tried",
  );
  return [...groups].map(([label, keys]) => ` (${label}: ${keys.join(", ")})`).join("");
}

/** A script that is right for the guest may fail for a clone, so the user has to judge. */
function blameHookscript(error: unknown): never {
  if (!(error instanceof UserError && error.likely.includes("hookscript error"))) throw error;
  throw new UserError("E_GUEST_FAILED", "its hookscript refused the start", {
    likely: `${error.likely} (if the script only fails because of the clone's VMID or missing devices, add --skip-hookscripts)`,
    fix: "correct the script, then repeat the test",
  });
}

async function bootReplica(
  cluster: Cluster,
  guest: GuestSetup,
  { node: target, point }: Planned,
  options: CloneOptions,
  boot: Boot,
): Promise<void> {
  const config = await cluster.config();
  let number = options.firstVmid ?? FIRST_TEST_VMID;
  while (config.homes.has(String(number))) number += 1;
  const clone = { ...guest, id: String(number) };
  const disks = clonedDisks(config, guest.settings);
  const volumes = cloneVolumes(clone, TEST_INFIX, disks, config, target);
  const { text, untried } = cloneConfig(guest, clone.id, volumes, await runsHookscripts(cluster, options));
  const host = await cluster.node(target);
  // The configuration is written first, so that the next test finds whatever a killed one has left behind.
  await editPveFile(host, configPath(clone, host.name), `make guest ${clone.id}`, (old) => old ?? text, UNDO);
  try {
    // It is read again, because replication continues.
    const version = (await findVersion(cluster, guest.id, target, point?.snapshot)).point;
    await cloneVersion(cluster, host, version, disks, text);
    await boot(host, clone, untried, version.timeMs);
  } finally {
    await deleteClone(cluster, host, await readSetup(await readClusterConfig(host), clone.id));
  }
}

/** The spare guest of the restore becomes the clone. Its disks on shared storage are among the untried settings. */
async function bootRestored(
  cluster: Cluster,
  guest: GuestSetup,
  restore: Restore,
  options: CloneOptions,
  boot: Boot,
  onProgress: (message: string) => void,
): Promise<void> {
  const record = await restoreDisks(cluster, restore, true, onProgress, options);
  try {
    const host = await cluster.node(record.node);
    const clone = { ...guest, id: record.vmid };
    const disks = new Map(
      Object.entries(record.disks ?? {}).map(([key, { from, size }]) => [key, { volid: from, size }]),
    );
    const volumes = new Map([...disks].map(([key, { volid }]) => [key, volid]));
    const { text, untried } = cloneConfig(guest, clone.id, volumes, await runsHookscripts(cluster, options));
    await editPveFile(host, configPath(clone, host.name), `isolate guest ${clone.id}`, () =>
      withRestoredDisks(text, disks),
    );
    await boot(host, clone, untried, restore.backup.timeMs).finally(() =>
      stopClone(cluster, host, { ...clone, ...parseGuestConfig(text) }),
    );
  } finally {
    await discardRestore(cluster, record);
  }
}

/** The clone has none of the settings that could not be checked, so its start says nothing about them. */
function assertChecked(unknowns: readonly string[]): void {
  if (unknowns.length === 0) return;
  throw new UserError("E_GUEST_FAILED", "the clone booted, but the real failover may fail", {
    likely: unknowns.join("; "),
    fix: "correct the cause, then repeat the test",
  });
}

/** Returns a description of the sign that the clone has booted. Throws E_GUEST_FAILED. */
async function waitForBoot(
  cluster: Cluster,
  { words, otherCause, isSeen }: BootSign,
  host: Host,
  clone: GuestSetup,
  { waitMs, mustEnd }: CloneOptions,
): Promise<string> {
  const look = async () =>
    stopAsked() || (await mustEnd?.()) ? false : (await isSeen(host, clone)) || undefined;
  if (await poll(waitMs, 2_000, look)) return words;
  // This is asked only now, because a guest may reboot once after it has repaired its file system.
  if (!(await cluster.guests.isRunning(host, clone).catch(() => true))) {
    throw new UserError("E_GUEST_FAILED", "the clone stopped after its start", {
      likely: `it has crashed or powered itself off, or ${host.name} lacks something that it needs`,
      fix: `look for the cause on ${host.name}: journalctl -b | grep ${clone.id}`,
    });
  }
  throw new UserError("E_GUEST_FAILED", `the clone showed no sign of booting within ${timeSpan(waitMs)}`, {
    likely: `it does not boot, or ${otherCause}`,
    fix: "repeat the test with --boot-timeout 10m, and watch the clone's console",
  });
}

function deleteLeftover(cluster: Cluster, clone: GuestSetup): Step {
  return {
    name: "old clone",
    title: `delete ${clone.title} on ${clone.home}, left over from an earlier test`,
    ...(clone.settings.has("hookscript") && {
      why: "if it is still running, Proxmox calls its hookscript for the stop",
    }),
    usually: "usually 10 s",
    do: async () => {
      await deleteClone(cluster, await cluster.node(clone.home), clone);
      return "deleted";
    },
  };
}

/**
 * Older versions of qemu-server run the phase post-stop after `qm stop` has returned, and only if the configuration still
 * exists (docs/dev/facts/proxmox.md#hookscripts).
 */
const POST_STOP_MS = 10_000;

async function stopClone(cluster: Cluster, host: Host, clone: GuestSetup): Promise<void> {
  // Proxmox may refuse the stop, and without quorum the clone's memory may be needed for a real failover.
  if (!(await stopSpare(cluster, host, clone).catch(() => stopInstance(host, clone.id)))) return;
  if (clone.tool === "qm" && clone.settings.has("hookscript")) await clock.sleep(POST_STOP_MS);
}

export async function deleteClone(cluster: Cluster, host: PveNode, clone: GuestSetup): Promise<void> {
  await stopClone(cluster, host, clone);
  // A hookscript may have attached a disk that is not the clone's own, or replaced the tag.
  if (!isClone(clone)) {
    throw new UserError("E_GUEST_FAILED", "the clone was changed during the test, and was only stopped", {
      likely: `its disks or tags are not those that tailmox gave it (on ${host.name}, check them, then run: ${clone.tool} destroy ${clone.id})`,
      fix: "if its hookscript did that, repeat the test with --skip-hookscripts",
    });
  }
  const config = await cluster.config();
  const own = datasetsIn(config, clone).filter((name) => testGuestOf(name) === clone.id);
  await driver.delete(
    cluster,
    own.map((volume) => ({ node: host.name, volume })),
  );
  await editPveFile(host, configPath(clone, host.name), `delete guest ${clone.id}`, () => undefined);
  // The list of guests lags by up to a second, and the next clone would get another VMID by chance.
  await waitFor(5_000, 200, async () => !(await readGuestNumbers(cluster.here)).has(clone.id));
}
