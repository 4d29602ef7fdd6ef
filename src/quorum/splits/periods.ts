/**
 * When two sides meet, pmxcfs keeps one database and discards the other (docs/dev/facts/proxmox.md#after-a-split). periods.pl
 * keeps what this node's side has changed, and explains how. This file reads those copies.
 */

import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { textOf } from "../../host/bytes.ts";
import type { Host, Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { readGuestNumbers } from "../../pve/files/pve-files.ts";
import { editPveFile } from "../../pve/files/write.ts";
import { SET_ASIDE } from "../../state/records/set-aside.ts";

export const PERIODS_SCRIPT = "/var/lib/tailmox/periods.pl";
export const PERIODS = "/var/lib/tailmox/periods";
const MARK = "priv/tailmox-period-";

/**
 * A period is a time in which a node had quorum while others were missing, and in which /etc/pve changed. It is "lost" once
 * the database with those changes has been discarded. The word is part of the stored file names.
 */
export interface Period {
  /** "NODE_NUMBER_RANDOM". The IDs of one node sort by age. */
  readonly id: string;
  /** The nodes of that side. */
  readonly nodes: readonly string[];
  /** /etc/pve at its start, without the marks. Paths are relative, and texts are as from `Reader.text`. */
  readonly base: ReadonlyMap<string, string>;
  /** The same at its end. */
  readonly lost: ReadonlyMap<string, string>;
  /** The periods, of any node, that had begun in the same database before this one began. */
  readonly earlier: readonly string[];
  /** Those that had begun before it ended. */
  readonly known: readonly string[];
  /** Only the owner may put it back: the database was replaced by hand, or the period has been set aside before. */
  readonly mustAsk: boolean;
}

/** The IDs of a node's periods that the /etc/pve of `judge` lacks, oldest first. Throws if that is not mounted. */
export async function listLostPeriods(node: Reader, judge = node): Promise<string[]> {
  const list = async () =>
    (await node.list(PERIODS)).flatMap((name) => /^([\w.-]+)\.last$/.exec(name)?.[1] ?? []);
  const ids = await list();
  if (ids.length === 0) return [];
  await readGuestNumbers(judge);
  const marks = marksAmong((await judge.list("/etc/pve/priv")).map((name) => `priv/${name}`));
  const unmarked = ids.filter((id) => !marks.includes(id));
  if (unmarked.length === 0) return [];
  const ended = (await judge.text(`/etc/pve/${MARK}${unmarked[0]?.split("_")[0]}_ended`))?.split("\n") ?? [];
  // Meanwhile pve-cluster may have stopped, or the script may have deleted a period together with its mark.
  await readGuestNumbers(judge);
  return (await list()).filter((id) => unmarked.includes(id) && !ended.includes(id));
}

/** Reads the periods that `listLostPeriods` names. Throws E_STATE_FILE for a damaged copy. */
export async function readLostPeriods(node: Reader, judge = node): Promise<Period[]> {
  return Promise.all((await listLostPeriods(node, judge)).map((id) => readPeriod(node, PERIODS, id)));
}

export async function readPeriod(node: Reader, directory: string, id: string): Promise<Period> {
  const stem = `${directory}/${id}`;
  const [base, last, ask] = await Promise.all([
    readCopy(node, stem, "base"),
    readCopy(node, stem, "last"),
    node.text(`${stem}.ask`),
  ]);
  return {
    id,
    nodes: last.nodes,
    base: base.files,
    lost: last.files,
    earlier: base.marks,
    known: last.marks,
    mustAsk: ask !== undefined,
  };
}

/** Merges the lists of several nodes, so that each period comes after those that began before it. */
export function inOrder(queues: readonly (readonly Period[])[]): Period[] {
  const ordered: Period[] = [];
  for (;;) {
    const oldest = queues.flatMap((queue) => queue.find((one) => !ordered.includes(one)) ?? []);
    const next = oldest.find(({ earlier }) => !oldest.some(({ id }) => earlier.includes(id))) ?? oldest[0];
    if (!next) return ordered;
    ordered.push(next);
  }
}

async function readCopy(node: Reader, stem: string, end: "base" | "last") {
  const path = `${stem}.${end}`;
  const [header = "", ...lines] = ((await node.text(path)) ?? "").split("\n");
  const isComplete = lines.pop() === "" && lines.every((line) => /^[0-9a-f]* ./.test(line));
  if (!/^nodes [\w. -]+$/.test(header) || !isComplete) {
    throw new UserError("E_STATE_FILE", `${path} on ${node.name} is damaged`, {
      likely: "it is a copy of /etc/pve, with changes that were discarded when the nodes reconnected",
      fix: `to give up those changes, including any failover among them, run on ${node.name}: ${stem.startsWith(SET_ASIDE) ? "tailmox recover --dismiss changes" : `mv ${stem}.* /root/`}`,
    });
  }
  const all = lines.map((line) => {
    const blank = line.indexOf(" ");
    return [line.slice(blank + 1), textOf(Buffer.from(line.slice(0, blank), "hex"))] as const;
  });
  return {
    nodes: header.split(" ").slice(1),
    files: new Map(all.filter(([name]) => !name.startsWith(MARK))),
    marks: marksAmong(all.map(([name]) => name)),
  };
}

function marksAmong(paths: readonly string[]): string[] {
  return paths.filter((path) => path.startsWith(MARK)).map((path) => path.slice(MARK.length));
}

/** Notes in the /etc/pve of `node` that this period has been dealt with, so that it no longer counts as lost. */
export async function markPeriod(node: Host, id: string): Promise<void> {
  await editPveFile(node, `/etc/pve/${MARK}${id}`, `mark period ${id} as dealt with`, () => "");
}

/** The script's exit status while /etc/pve is changing. */
const TRY_LATER = 75;

/**
 * Brings a node's copy of /etc/pve up to date now, and with "anew" begins a new period. It does nothing on a node
 * without the script. Throws E_COMMAND_FAILED.
 */
export async function keepCopy(node: Host, ...mode: [] | ["anew"]): Promise<void> {
  if ((await node.text(PERIODS_SCRIPT)) === undefined) return;
  await node.change({ what: `write a copy of /etc/pve to ${PERIODS}`, undo: "nothing" }, async (writer) => {
    const failure = (likely: string) =>
      new UserError("E_COMMAND_FAILED", `could not keep a copy of /etc/pve on ${node.name}`, {
        likely: likely || "/etc/pve kept changing, or did not respond",
        fix: `on ${node.name}, check df /var/lib/tailmox and pvecm status, then run the same command again`,
      });
    const isKept = await waitFor(30_000, 500, async () => {
      const { exitCode, stderr } = await writer.run(["perl", PERIODS_SCRIPT, ...mode], {
        timeoutMs: 120_000,
      });
      if (exitCode !== 0 && exitCode !== TRY_LATER) throw failure(lastLines(stderr, 2));
      return exitCode === 0;
    });
    if (!isKept) throw failure("");
  });
}
