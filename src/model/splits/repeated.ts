import type { Host } from "../../host/host.ts";
import { saveConflict } from "../merge/conflicts.ts";
import { openState } from "../records/access.ts";
import { PUT_BACK_STATE } from "../records/put-back.ts";
import type { Period } from "./periods.ts";
import { compareWithReceipts, receiptOf } from "./receipts.ts";

/**
 * Finds the files of a period that must be skipped: those that are `done`, because another node of its side has put them
 * back, and the `unsafe` ones, with the reason. The periods in `before` count as put back.
 */
export async function readRepeated(here: Host, period: Period, before: readonly Period[] = []) {
  const { receipts = [] } = (await openState(here, PUT_BACK_STATE).read()) ?? {};
  const { done, overtaken } = compareWithReceipts(period, [...receipts, ...before.map(receiptOf)]);
  const unsafe = [...overtaken].filter((path) => /^(?:user\.cfg$|priv\/)/.test(path));
  const why = "it was changed again later, so this version may grant access that has been revoked";
  return { done, unsafe: new Map(unsafe.map((path) => [path, why])) };
}

/** The same, but it saves the unsafe files as conflicts. */
export async function skipRepeated(here: Host, period: Period) {
  const { id, nodes, lost } = period;
  const { done, unsafe } = await readRepeated(here, period);
  for (const [path, why] of unsafe)
    await saveConflict({ here }, { id, nodes, path, text: lost.get(path), why });
  return { done, skipped: new Set([...done, ...unsafe.keys()]) };
}
