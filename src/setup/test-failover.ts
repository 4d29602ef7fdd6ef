/** Ends the setup with a test failover of every site, once its guests have a replica or a backup. */

import type { Cluster } from "../cluster/cluster.ts";
import { ADDS_ID_RANGES } from "../cluster/replicas/id-maps.ts";
import { siteWith } from "../cluster/sites/sites.ts";
import { UserError } from "../errors.ts";
import {
  BOOT_MS,
  CLONES_ARE_ISOLATED,
  MISSING_DATA,
  requestFirstTest,
  testFailovers,
} from "../failover/index.ts";
import { counted, formatGuests } from "../format.ts";
import { pollUntil } from "../host/run.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed } from "../host/ui.ts";
import { hasTag } from "../pve/guests/config.ts";
import { readTestFailovers } from "../state/records/failover-file.ts";
import { sendingMs } from "../state/records/initial-syncs.ts";
import { NO_TEST_TAG, newestResults, TESTS_STATE, waitingForTest } from "../state/records/scheduled-tests.ts";
import { REPLICATE_RATE, REPLICATE_WINDOW } from "../state/settings/keys.ts";
import { alertsStage } from "./alerts.ts";
import { isInFull } from "./brief.ts";
import { needsOwner, slowestRate } from "./replication.ts";
import { type Facts, type Protected, readFacts, type Setup, type Stage } from "./stage.ts";

/** A script waits for initial syncs that are expected to end within this time, so that its exit code covers the test. */
const SYNC_MS = 600_000;

export const testStage: Stage = {
  id: "test-failover",
  title: "Test failover",
  offer: "boot isolated clones at the other site",
  outcome: () => "test the failover once the data is there, with isolated clones",
  covers: ["test-guest"],
  onlyPredicts: true,
  notes: [CLONES_ARE_ISOLATED],
  async inspect(facts, { cluster }) {
    const { ready, syncing } = sortOut(await facts.guests());
    const tests = await cluster.state(TESTS_STATE).read();
    const willFollow = ({ guest }: Protected) =>
      tests?.firstTest?.guests.includes(guest) && waitingForTest(tests).includes(guest);
    const untested = await untestedAmong(cluster, ready);
    // An initial sync may have ended since setup has left its test for later.
    const overdue = untested.filter((guest) => !willFollow(guest));
    if (overdue.length > 0) return { state: "missing", detail: `${named(overdue)} not tested successfully` };
    if (!syncing.every(willFollow))
      return { state: "missing", detail: `the initial sync of ${named(syncing)} has not ended` };
    const later = [...untested, ...syncing];
    if (later.length > 0)
      return { state: "waiting", detail: `follows the initial sync of ${named(later)}`, endsByItself: true };
    if (ready.length > 0) return { state: "done", detail: `${counted(ready.length, "guest")} started` };
    const guests = await facts.guests();
    if (guests.length === 0) return { state: "not needed", detail: "there are no guests" };
    return guests.every(({ protection }) => protection.source === "shared")
      ? { state: "not needed", detail: "no guest has a local disk" }
      : { state: "waiting", detail: "no guest to test has a replica or a backup" };
  },
  async run(setup, before) {
    const { cluster, options, ui, guide } = setup;
    const facts = options.dryRun || guide ? before : await afterSyncs(setup, before);
    const all = await facts.guests();
    const mapping = all.filter(({ setup }) => setup.settings.has("lxc.idmap"));
    if (mapping.length > 0)
      ui.progress.note(`To start ${named(mapping)} on another node, ${ADDS_ID_RANGES}.`);
    const { ready, syncing } = sortOut(all);
    if (syncing.length > 0) await leaveForLater(setup, ready, syncing);
    const untested = await untestedAmong(cluster, ready);
    const failed = [];
    for (const [name, { nodes, guests }] of outagesOf(facts, ready)) {
      if (!guests.some((guest) => untested.includes(guest))) continue;
      const how = {
        waitMs: options.bootTimeout ?? BOOT_MS,
        // An isolated clone can do no damage without its data, and the result says what it lacked.
        acceptRisks: [...options.acceptRisks, MISSING_DATA],
        all: false,
        warnsOnly: !isInFull(options),
        command: "setup",
      };
      const test = { ...options, ...how, node: name, guests: guests.map(({ guest }) => guest) };
      const reports = (await testFailovers(cluster, test, nodes, ui)) ?? [];
      failed.push(...reports.flatMap((report) => report.guests).filter(({ ok }) => !ok));
    }
    if (failed.length === 0) return;
    throw new UserError(
      "E_GUEST_FAILED",
      `${formatGuests(failed.map(({ guest }) => guest))} did not start in the test`,
      {
        likely: failed.map(({ guest, words }) => `${guest}: ${words}`).join("\n"),
        fix: `correct the cause, then run tailmox setup again. If a guest cannot boot in isolation, give it the Proxmox tag ${NO_TEST_TAG}`,
      },
    );
  },
};

async function leaveForLater(
  { cluster, options, ui }: Setup,
  ready: readonly Protected[],
  syncing: readonly Protected[],
): Promise<void> {
  const idsOf = (guests: readonly Protected[]) => guests.map(({ guest }) => guest);
  const request = {
    guests: idsOf([...ready, ...syncing]),
    awaited: idsOf(syncing),
    bootMs: options.bootTimeout,
  };
  const step: Step = {
    name: "later test",
    code: "test-guest",
    title: `test ${named(syncing)} in the background, when the initial sync has ended`,
    usually: "usually 1 s",
    do: () => requestFirstTest(cluster, request).then(() => "it follows the initial sync"),
  };
  const plan = { command: "setup", title: "Plan: test a failover later", steps: [step], losses: [] };
  if (await agreed(plan, options, ui)) await applySteps(cluster.here, [step], ui.progress);
}

/** Says where the result of a test that follows the initial sync will be. */
export function laterTestLines(
  stages: readonly { id: string; state: string; endsByItself?: true }[],
): string[] {
  if (!stages.some(({ id, endsByItself }) => id === testStage.id && endsByItself)) return [];
  return stages.some(({ id, state }) => id === alertsStage.id && state === "done")
    ? ["The result of the test failover is sent to you like an alert."]
    : ["tailmox status will show the result of the test failover."];
}

function named(guests: readonly Protected[]): string {
  return formatGuests(guests.map(({ guest }) => guest));
}

/** The test covers the guests that a failover starts. If there are none, a test of the others is still worth having. */
function sortOut(all: readonly Protected[]): Record<"ready" | "syncing", Protected[]> {
  const allowed = all.filter(
    ({ setup, protection }) => !protection.onlyByName && !hasTag(setup, NO_TEST_TAG),
  );
  const selected = allowed.filter(({ isSelected }) => isSelected);
  const chosen = selected.length > 0 ? selected : allowed;
  const syncing = chosen.filter(({ firstCopies }) => firstCopies.length > 0);
  const hasData = ({ protection: { source } }: Protected) => source === "replica" || source === "backup";
  return { ready: chosen.filter((guest) => hasData(guest) && !syncing.includes(guest)), syncing };
}

/** The guests whose newest test, by hand or scheduled, has not passed. */
async function untestedAmong(cluster: Cluster, guests: readonly Protected[]): Promise<Protected[]> {
  const [byHand, scheduled] = await Promise.all([
    readTestFailovers(cluster.here),
    cluster.state(TESTS_STATE).read(),
  ]);
  const attempted = (scheduled?.testResults ?? []).filter(({ outcome }) => outcome !== "skipped");
  const newest = newestResults(byHand, attempted);
  return guests.filter(({ guest }) => newest.get(guest)?.outcome !== "passed");
}

/** The nodes that fail together, by the name of their site. In a cluster at one site, each node fails by itself. */
function outagesOf({ sites }: Facts, guests: readonly Protected[]) {
  const siteOf = (node: string) => (sites.all.length > 1 ? siteWith(sites, node) : undefined);
  const groups = Map.groupBy(guests, ({ node }) => siteOf(node)?.name ?? node);
  return [...groups].map(
    ([name, own]) => [name, { nodes: siteOf(own[0]?.node ?? "")?.nodes ?? [name], guests: own }] as const,
  );
}

async function endsSoon(
  cluster: Cluster,
  { settings, sites }: Facts,
  guests: readonly Protected[],
): Promise<boolean> {
  const syncs = guests.flatMap(({ firstCopies }) => firstCopies);
  if (settings.peek(REPLICATE_WINDOW) || needsOwner(guests)) return false;
  const link = await slowestRate(cluster, [...sites.votes.keys()]);
  const bytes = syncs.reduce((sum, { leftBytes }) => sum + leftBytes, 0);
  return sendingMs(bytes, Math.min(link, settings.peek(REPLICATE_RATE) ?? link)) < SYNC_MS;
}

async function afterSyncs({ cluster, ui }: Setup, before: Facts): Promise<Facts> {
  const { syncing } = sortOut(await before.guests());
  if (syncing.length === 0 || !(await endsSoon(cluster, before, syncing))) return before;
  ui.progress.note("The initial sync continues even if you press Ctrl-C now.");
  const phase = ui.progress.phase("Replicas", `waiting for ${named(syncing)}`);
  const look = async () => {
    const facts = await readFacts(cluster);
    const left = sortOut(await facts.guests()).syncing;
    const [first] = left.flatMap(({ firstCopies }) => firstCopies);
    if (first) phase.update(`guest ${first.guest}: ${first.words}`);
    return { facts, left, isWorthWaiting: left.length > 0 && (await endsSoon(cluster, facts, left)) };
  };
  const { facts, left } = await pollUntil(
    1.5 * SYNC_MS,
    3_000,
    look,
    ({ isWorthWaiting }) => !isWorthWaiting,
  );
  if (left.length === 0) phase.ok("the initial sync is complete");
  else phase.warn(`the initial sync of ${named(left)} goes on in the background`);
  return facts;
}
