/**
 * Owners also force quorum, move configurations and restore databases by hand, and only they know whether what /etc/pve
 * has lost by that is still wanted. Such periods are set aside until `tailmox recover --put-back` or `--dismiss`.
 */

import { bytesOf } from "../../host/bytes.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { parseState, readState } from "../../host/state-file.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { writeState } from "../../state/records/access.ts";
import { DECISIONS_STATE } from "../../state/records/decisions.ts";
import { PUT_BACK_STATE } from "../../state/records/put-back.ts";
import { SET_ASIDE, SET_ASIDE_STATE } from "../../state/records/set-aside.ts";
import { markPeriod, PERIODS, type Period, readPeriod } from "./periods.ts";

/**
 * Whether the owner has run `failover` or `recover`, or chosen a guest's data in another way, since the databases parted.
 * Each of these leaves a decision or a receipt, so either side's command shows as a difference in those.
 */
export async function hasOwnerDecided(here: Reader, periods: readonly Period[]): Promise<boolean> {
  const paths = [DECISIONS_STATE.path, PUT_BACK_STATE.path];
  const now = commandsIn(await Promise.all(paths.map((path) => readPveFile(here, path))));
  return periods
    .flatMap(({ base, lost }) => [base, lost])
    .some((files) => commandsIn(paths.map((path) => files.get(path.slice("/etc/pve/".length)))) !== now);
}

function commandsIn([decisions, receipts]: readonly (string | undefined)[]): string {
  const all = [
    ...(parseState(DECISIONS_STATE, decisions)?.decisions ?? []),
    ...(parseState(PUT_BACK_STATE, receipts)?.receipts ?? []),
  ];
  return all
    .map(({ id }) => id)
    .sort()
    .join();
}

/** Keeps a lost period for the owner. It then no longer counts as lost, so that the services of all nodes continue. */
export async function setPeriodAside(node: Host, id: string, guests: readonly string[]): Promise<void> {
  const change = { what: `set the changes of period ${id} aside`, undo: "tailmox recover --put-back" };
  await node.change(change, async (writer) => {
    // A later split may discard the mark again.
    await writer.write(`${PERIODS}/${id}.ask`, "", 0o600);
    await copyPeriod(writer, id, PERIODS, SET_ASIDE);
    const known = await readState(writer, SET_ASIDE_STATE);
    await writeState(writer, SET_ASIDE_STATE, {
      periods: [...new Set(known?.periods).add(id)],
      guests: [...new Set([...(known?.guests ?? []), ...guests])],
    });
  });
  await markPeriod(node, id);
}

/** The periods that a node has set aside, oldest first. Throws E_STATE_FILE for a damaged copy. */
export async function readSetAside(node: Reader): Promise<Period[]> {
  const ids = (await readState(node, SET_ASIDE_STATE))?.periods ?? [];
  return Promise.all(ids.map((id) => readPeriod(node, SET_ASIDE, id)));
}

/**
 * Whether a guest was created or moved in one of them. Its process and its volumes on this node may then be the ones that
 * continue, whatever /etc/pve says.
 */
export async function isSetAside(node: Reader, guest: string): Promise<boolean> {
  return (await readState(node, SET_ASIDE_STATE))?.guests.includes(guest) ?? false;
}

/** Moves the copies of these periods to a directory of the node. */
export async function closeSetAside(node: Host, ids: readonly string[], backupDir: string): Promise<void> {
  await node.change(
    { what: `move the copies of /etc/pve to ${backupDir}`, undo: "nothing" },
    async (writer) => {
      for (const id of ids) await copyPeriod(writer, id, SET_ASIDE, backupDir);
      const known = await readState(writer, SET_ASIDE_STATE);
      const periods = known?.periods.filter((id) => !ids.includes(id)) ?? [];
      if (known && periods.length > 0) await writeState(writer, SET_ASIDE_STATE, { ...known, periods });
      else await writer.remove(SET_ASIDE_STATE.path);
      for (const name of ids.flatMap(filesOf)) await writer.remove(`${SET_ASIDE}/${name}`);
    },
  );
}

const filesOf = (id: string) => [`${id}.base`, `${id}.last`];

async function copyPeriod(writer: Writer, id: string, from: string, to: string): Promise<void> {
  for (const name of filesOf(id)) {
    const text = await writer.text(`${from}/${name}`);
    if (text !== undefined) await writer.write(`${to}/${name}`, bytesOf(text), 0o600);
  }
}
