/** Reads and changes the records of failovers.ts. Everything here throws E_TAKEOVER for a damaged or newer file. */

import type { Host, Reader } from "../../host/host.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { commandFailed, runOrThrow, SYNC_MS } from "../../host/run.ts";
import { parseState } from "../../host/state-file.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { shownName } from "../../storage-tools/volume-names.ts";
import { openState } from "./access.ts";
import { FAILOVERS_FILE, FAILOVERS_STATE, type FailoverFile } from "./failover-format.ts";
import {
  dueStart,
  type Failover,
  type FailoverRecord,
  givenUp,
  isOfOutage,
  isOpen,
  nameOf,
  type SavedDisk,
  type StartPlan,
} from "./failovers.ts";
import type { TestFailover } from "./scheduled-tests.ts";

export const failoversIn = rememberLast(
  (text: string | undefined): FailoverFile => parseState(FAILOVERS_STATE, text) ?? { records: [], tests: [] },
);

/** The records of all guests or of one, as a node sees them. Throws E_COMMAND_FAILED without /etc/pve. */
export async function readFailovers(node: Reader, guest?: string): Promise<FailoverRecord[]> {
  const { records } = failoversIn(await readPveFile(node, FAILOVERS_FILE));
  return records.filter((one) => guest === undefined || one.guest === guest);
}

export async function readOpenFailovers(node: Reader, guest?: string): Promise<Failover[]> {
  return (await readFailovers(node, guest)).filter(isOpen);
}

export async function readTestFailovers(node: Reader): Promise<readonly TestFailover[]> {
  return failoversIn(await readPveFile(node, FAILOVERS_FILE)).tests;
}

/** The records that involve a node. Given the guests' `owners`, they include those whose data is being sent to it. */
export async function failoversWith(reader: Reader, node: string, owners?: ReadonlyMap<string, string>) {
  return failoversIn(await reader.text(FAILOVERS_FILE)).records.filter(
    ({ guest, stage, fromNode, serviceNode, savedDisks }) =>
      [fromNode, serviceNode, ...savedDisks.map((one) => one.node)].includes(node) ||
      (stage === "saving" && owners?.get(guest) === node),
  );
}

export const UNDO = "see tailmox help failover";

/** The file is deleted when it becomes empty. */
function editFile(here: Host, what: string, edit: (file: FailoverFile) => Partial<FailoverFile>) {
  return openState(here, FAILOVERS_STATE).update({ what, undo: UNDO }, (file = failoversIn(undefined)) => {
    const next = { ...file, ...edit(file) };
    return next.records.length + next.tests.length === 0 ? undefined : next;
  });
}

/** Replaces the last results of these nodes. */
export function recordTestFailovers(here: Host, nodes: readonly string[], results: readonly TestFailover[]) {
  return editFile(here, "record the test failover", ({ tests }) => ({
    tests: [...tests.filter(({ node }) => !nodes.includes(node)), ...results],
  }));
}

/** `edit` may run several times. */
export function editFailovers(
  here: Host,
  what: string,
  edit: (records: readonly FailoverRecord[]) => readonly FailoverRecord[],
): Promise<void> {
  return editFile(here, what, ({ records }) => ({ records: edit(records) }));
}

/** Applies `change` to each of these records as it is now, which may be in a later stage. */
export async function changeFailovers(
  here: Host,
  records: readonly FailoverRecord[],
  outcome: string,
  change: (current: FailoverRecord) => FailoverRecord,
): Promise<void> {
  const names = records.map(nameOf);
  if (names.length === 0) return;
  await editFailovers(here, `record the state of failover ${names.join(", ")}: ${outcome}`, (all) =>
    all.map((one) => (names.includes(nameOf(one)) ? change(one) : one)),
  );
}

/** It passes over a failover that has been closed in the meantime. */
export function updateFailovers(
  here: Host,
  failovers: readonly FailoverRecord[],
  changes: Partial<Failover>,
) {
  return changeFailovers(here, failovers, JSON.stringify(changes), (one) =>
    isOpen(one) ? { ...one, ...changes } : one,
  );
}

/** Changes the starts that are still due. */
export function updateStarts(
  here: Host,
  records: readonly FailoverRecord[],
  outcome: string,
  change: (start: StartPlan, guest: string) => StartPlan & { readonly error?: string },
): Promise<void> {
  return changeFailovers(here, records, outcome, (one) => {
    const due = dueStart(one);
    if (!due || !isOfOutage(one)) return one;
    const start = { ...due, ...change(due, one.guest) };
    return isOpen(one) ? { ...one, start } : { ...one, start: givenUp(start) };
  });
}

export function setSavedDisks(here: Host, record: FailoverRecord, savedDisks: SavedDisk[]): Promise<void> {
  return changeFailovers(here, [record], JSON.stringify({ savedDisks }), (one) => ({ ...one, savedDisks }));
}

/** Records that a saved disk has been sent to `node`, and is nowhere else any more. */
export function moveSavedDisk(here: Host, dataset: string, node: string): Promise<void> {
  return editFailovers(here, `list ${shownName(dataset)} on ${node}`, (all) =>
    all.map((record) => {
      const moved = record.savedDisks.find((one) => one.dataset === dataset);
      const others = record.savedDisks.filter((one) => one.dataset !== dataset);
      return moved ? { ...record, savedDisks: [...others, { ...moved, node }] } : record;
    }),
  );
}

/** Makes the records survive a power failure. Unlike `syncNode` it throws, because it precedes what cannot be undone. */
export async function syncFailovers(here: Host): Promise<void> {
  await here.change({ what: "sync", undo: "nothing" }, (writer) =>
    runOrThrow(writer, ["sync", "--file-system", "/var/lib/pve-cluster"], commandFailed(writer), {
      timeoutMs: SYNC_MS,
    }),
  );
}

export function deleteFailover(here: Host, name: string): Promise<void> {
  return editFailovers(here, `end the record ${name}`, (all) => all.filter((one) => nameOf(one) !== name));
}
