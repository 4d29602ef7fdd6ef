/** Renumbers running guests. They are started again before the join, so they also run if that fails. */

import { combined, obstacleOf, throwAll, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import { ensureStep, type Step } from "../../host/step.ts";
import { isRunning, shutDownGuest, startGuest } from "../../pve/guests/guests.ts";
import { openState, replaceState } from "../../state/records/access.ts";
import { RESTARTS_STATE, type Restart } from "../../state/records/before-join.ts";
import { readLocalGuests } from "./guest-facts.ts";
import {
  finishRenumbering,
  type Renumbering,
  renumberGuests,
  unfinishedRenumbering,
  whyNotRenumbered,
} from "./renumber.ts";

/** As long as Proxmox waits for a guest when the host shuts down. */
const SHUTDOWN_S = 180;

export function renumberWithRestart(
  node: string,
  renumberings: readonly Renumbering[],
  guests: readonly Restart[],
): Step {
  const renumber = renumberGuests(node, renumberings);
  if (guests.length === 0) return renumber;
  return {
    ...renumber,
    title: `shut down ${listOf(guests)}; ${renumber.title}; start ${guests.length === 1 ? "it" : "them"} again`,
    usually: "as long as the guests take to shut down",
    async do(host, onProgress) {
      await replaceState(host, RESTARTS_STATE, { guests: [...guests] });
      return thenStart(host, node, guests, async (stopping) => {
        for (const guest of guests.toReversed()) {
          onProgress(`shutting down guest ${guest.id}`);
          stopping.add(guest);
          await shutDown(host, guest);
          stopping.delete(guest);
        }
        await renumber.do(host, onProgress);
      });
    },
  };
}

/** Returns the step that finishes an interrupted renumbering, if there is one. It shuts nothing down. */
export async function planInterruptedRenumbering(host: Host, node: string): Promise<Step | undefined> {
  const begun = await unfinishedRenumbering(host, node);
  const finish = finishRenumbering(node, begun);
  const { guests } = (await openState(host, RESTARTS_STATE).read()) ?? {};
  if (!guests) return begun.length > 0 ? finish : undefined;
  return {
    name: finish.name,
    title: `finish assigning new VMIDs, and start ${listOf(guests)} again`,
    usually: finish.usually,
    do: (_, onProgress) =>
      thenStart(host, node, guests, async () => {
        await ensureStep(finish, host, onProgress);
        // A guest that is still off is spared a second shutdown.
        for (const { id, tool, to } of guests) {
          const from = Number(id);
          if (to !== undefined && !(await whyNotRenumbered(host, node, { tool, id: from })))
            await renumberGuests(node, [{ tool, from, to }]).do(host, onProgress);
        }
      }),
  };
}

async function shutDown(host: Host, guest: Restart): Promise<void> {
  if (!(await isRunning(host, guest))) return;
  const error = await obstacleOf(() => shutDownGuest(host, guest, { timeoutS: SHUTDOWN_S }));
  if (!(await isRunning(host, guest))) return;
  throw new UserError(
    "E_RENUMBER",
    `guest ${guest.id} did not shut down, and tailmox does not power it off`,
    {
      likely: error?.likely ?? "it ignores the request",
      fix: "it may still be shutting down; if not, shut it down from within. Then run the same command again, which starts it",
    },
  );
}

/**
 * Starts the guests under the VMIDs that they have after `work`, even if that fails. One that `work` leaves in `stopping`
 * may go off at any time, so the next run has to start it.
 */
async function thenStart(
  host: Host,
  node: string,
  guests: readonly Restart[],
  work: (stopping: Set<Restart>) => Promise<void>,
) {
  const stopping = new Set<Restart>();
  const errors = [await obstacleOf(() => work(stopping))];
  const present = await readLocalGuests(host, node).catch((error: unknown) => {
    throw errors[0] && error instanceof UserError ? combined(errors[0], error) : error;
  });
  const locked = (await unfinishedRenumbering(host, node)).map(({ from }) => `${from}`);
  const running: string[] = [];
  for (const { id, to } of guests.filter((one) => !locked.includes(one.id))) {
    const guest = present.find((one) => one.id === id) ?? present.find((one) => one.id === `${to}`);
    if (!guest) continue;
    const error = guest.isActive ? undefined : await obstacleOf(() => startGuest(host, guest));
    if (await isRunning(host, guest)) running.push(guest.id === id ? id : `${guest.id} (formerly ${id})`);
    else
      errors.push(
        new UserError("E_RENUMBER", `guest ${guest.id} did not start again`, {
          likely: error?.likely ?? "it stopped right after its start",
          fix: `correct the cause, and run ${guest.tool} start ${guest.id}. Then run the same command again`,
        }),
      );
  }
  if (locked.length === 0)
    await replaceState(host, RESTARTS_STATE, stopping.size > 0 ? { guests: [...stopping] } : undefined);
  throwAll(errors);
  return `running: ${running.join(", ") || "none"}`;
}

function listOf(guests: readonly Restart[]): string {
  return formatGuests(guests.map(({ id }) => id));
}
