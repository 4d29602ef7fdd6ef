/**
 * Carries out the moves that move-plan.ts has chosen. A guest that was running must end up running: on the target if
 * possible, otherwise on its old node. It is recorded as running before anything stops it, and that record is removed
 * only when it is seen running again, so a later run finishes what a failed or killed one began.
 */

import { reasonOf, UserError } from "../../errors.ts";
import { size, timeSpan } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { poll } from "../../host/run.ts";
import type { Plan, Step } from "../../host/step.ts";
import { isRunning } from "../../pve/guests/guests.ts";
import { sendingMs } from "../../pve/state/initial-syncs.ts";
import { migrationState, removeMigrationRecord, writeMigrationRecord } from "../../pve/state/migration.ts";
import { isSame } from "../replication/facts.ts";
import { type Planned, planCopies } from "../replication/plan.ts";
import { readQueue } from "../replication/queue.ts";
import { catchUp, migrateOffline, moveDirectly, type Outcome } from "./direct.ts";
import type { Migration, MigrationRequest } from "./plan.ts";
import { moveByHa } from "./through-ha.ts";

/** Nobody wants a guest to restart at some hour days later. */
const LONGEST_WAIT_MS = 15 * 60_000;

/** `later` are those that only get their first copy now. */
export async function planMigrations(
  moves: readonly Migration[],
  request: MigrationRequest,
): Promise<Plan & { readonly later: readonly Migration[] }> {
  const all = moves.flatMap(({ firstCopies = [] }) => firstCopies);
  const planned = all.filter((one, place) => all.findIndex(({ copy }) => isSame(copy, one.copy)) === place);
  const copies = await planCopies({ planned, whole: [], skipped: [] }, request);
  const isLong =
    planned.reduce((sum, { copy }) => sum + sendingMs(copy.leftBytes, copy.mbit), 0) > LONGEST_WAIT_MS;
  const later = moves.filter(({ firstCopies }) => isLong && firstCopies?.length);
  const now = moves.filter((move) => !later.includes(move));
  return {
    title: `Plan: migrate to ${request.target}`,
    steps: [...copies.steps, ...now.map((move) => moveStep(move, request))],
    losses: [
      ...later.map(
        ({ guest }) =>
          `${guest.title} is not migrated yet: this run only starts its initial sync. When that is complete, run this command again.`,
      ),
      ...now
        .filter(mayBeForcedOff)
        .map(({ guest }) => `HA powers ${guest.title} off if its shutdown takes longer than 60 s.`),
      ...(now.some(({ firstCopies }) => firstCopies)
        ? ["The old disks become replicas, which replication keeps up to date."]
        : []),
      "Guests keep their network settings, which may not work at another site.",
    ],
    later,
  };
}

/** Source: docs/facts/proxmox.md#shutting-down-and-migrating-a-guest. */
function mayBeForcedOff({ guest, target, way }: Migration): boolean {
  return guest.ha !== undefined && guest.tool === "qm" && way === "restart" && guest.home !== target.name;
}

function moveStep(move: Migration, { limitMbit }: MigrationRequest): Step {
  const { guest, source, target, way, firstCopies, unfinished } = move;
  return {
    name: `guest ${guest.id}`,
    title: `${guest.title} on ${guest.home}: ${move.words}`,
    usually: "usually 1 min",
    check: async () => false,
    do: async (here, doing) => {
      for (const one of firstCopies ?? []) await untilCopied(one, doing);
      if (way === "off") return moveStopped(here, move, doing);
      const isOnTarget = guest.home === target.name;
      // For a guest that is off already, a separate sync would only prolong the downtime.
      if (!isOnTarget && (!unfinished || (await isRunning(source, guest)))) {
        doing("sending the latest changes");
        await catchUp(here, move);
      }
      assertNotStopped();
      if (!isOnTarget) {
        const record = { from: source.name, to: target.name, way, startedMs: clock.now() };
        await writeMigrationRecord(here, guest.id, { schemaVersion: 1, ...record });
      }
      const beganMs = clock.monotonic();
      const outcome = await (guest.ha === undefined
        ? moveDirectly(here, move, limitMbit, doing)
        : moveByHa(here, move, doing));
      const tookMs = clock.monotonic() - beganMs;
      if (outcome.state === "running") await removeMigrationRecord(here, guest.id);
      if (outcome.state !== "running" || outcome.node !== target.name || outcome.failures.length > 0)
        throw notMoved(move, outcome);
      return `running on ${target.name}${way === "restart" && !unfinished ? `, after ${timeSpan(tookMs)} of downtime` : ""}`;
    },
  };
}

async function untilCopied(
  { facts: { source }, copy }: Planned,
  doing: (words: string) => void,
): Promise<void> {
  const end = await poll(3 * LONGEST_WAIT_MS, 3_000, async () => {
    assertNotStopped();
    const queued = (await readQueue(source)).find((one) => isSame(one, copy));
    if (!queued) return "";
    doing(`initial sync: ${size(queued.leftBytes)} left`);
    return queued.trouble?.fix && queued.trouble.what;
  });
  if (end === "") return;
  throw new UserError("E_COPY_FAILED", `the initial sync of guest ${copy.guest} is not complete yet`, {
    likely: end ?? "the link is slower than expected, or other initial syncs are ahead in the queue",
    fix: "the sync continues in the background. When tailmox replicate shows that it is complete, run the same command again",
  });
}

/** Moves a guest that is meant to stay off. */
async function moveStopped(here: Host, move: Migration, doing: (words: string) => void): Promise<string> {
  const { guest, target } = move;
  assertNotStopped();
  doing("migrating");
  if (guest.ha === undefined) await migrateOffline(here, move);
  else {
    const outcome = await moveByHa(here, move, doing);
    if (outcome.node !== target.name) throw notMoved(move, outcome);
  }
  return `migrated to ${target.name}`;
}

/** Says first where the guest is and whether it runs, because that is what the reader needs to know. */
function notMoved({ guest, target, way }: Migration, { node, state, failures }: Outcome): UserError {
  const { id, title } = guest;
  const likely = failures.map(reasonOf).join("\n") || "the guest's task history says why";
  const error = (what: string, fix: string) => new UserError("E_GUEST_FAILED", what, { likely, fix });
  const retry = `correct the cause, then run: tailmox migrate ${id} ${target.name}`;
  if (way === "off") return error(`${title} was not migrated to ${target.name}`, retry);
  if (state === "running") {
    return node === target.name
      ? error(
          `${title} is running on ${node}, but its migration reported an error`,
          "check its task history, and run: tailmox doctor",
        )
      : error(`${title} was not migrated to ${target.name}, and is running on ${node}`, retry);
  }
  if (state === "unknown") {
    return error(
      `${title} is on ${node} and may be off`,
      `when ${node} is reachable again, run: tailmox migrate ${id} ${node}. If ${node} has failed: tailmox failover ${node}`,
    );
  }
  return error(
    `${title} is OFF on ${node}, and could not be started`,
    `${retry}. If it should stay off, delete the record that it was running: rm ${migrationState(id).path}`,
  );
}
