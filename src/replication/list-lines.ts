/** The list of `tailmox replicate` for people: a row for each guest, a summary, and the fixes. */

import { formatAgo } from "../ages.ts";
import { alignColumns, counted, wrap } from "../format.ts";
import {
  type Figures,
  formatTransfer,
  type GuestFate,
  type SitesReport,
  siteLines,
  survives,
  verdictLines,
} from "../health/index.ts";
import { awaitedSync } from "../state/records/initial-syncs.ts";
import { historyCell, historyNotes } from "./history.ts";
import type { GuestRow } from "./list.ts";

/** If the other columns are wider than this, the verdict begins on a line of its own. */
const WIDEST_HEAD = 56;

export function listLines(
  rows: readonly GuestRow[],
  nowMs: number,
  sites?: SitesReport,
  figures?: Pick<Figures, "summary" | "guests"> | null,
): string[] {
  if (rows.length === 0) return ["There are no guests."];
  const fates = new Map(
    sites?.known.flatMap(({ ifLost }) => ifLost.guests ?? []).map((fate) => [fate.guest, fate]),
  );
  // The owner has decided that these get no replica, so there is nothing to fix.
  const excluded = figures?.guests?.flatMap(({ guest, state }) => (state === "excluded" ? guest : [])) ?? [];
  const fixable = rows.filter(({ guest }) => !excluded.includes(guest));
  // The rows have the initial syncs, including the cancelled ones.
  const transfers = new Map(
    figures?.guests?.map(({ guest, transfer }) => [
      guest,
      transfer && transfer.kind !== "initial-sync" ? [formatTransfer(transfer)] : [],
    ]),
  );
  const table = [
    { cells: ["guest", "node", "replica", "last sync", "history"], verdict: "if its node fails", notes: [] },
    ...rows.flatMap((row) =>
      tableRows(row, nowMs, [
        ...(fixable.includes(row) ? [...siteNotes(row, fates.get(row.guest)), ...lackNotes(row)] : []),
        ...(transfers.get(row.guest) ?? []),
        ...notesOf(row, nowMs),
      ]),
    ),
  ];
  // A cluster without restore points needs no column for them.
  const hasHistory = rows.some(({ history }) => typeof history?.days === "number");
  const heads = alignColumns(table.map(({ cells }) => (hasHistory ? cells : cells.slice(0, -1))));
  const width = 2 + Math.max(...heads.map(({ length }) => length));
  const body = table.flatMap(({ verdict, notes }, index) => {
    const head = heads[index] ?? "";
    const lines =
      width > WIDEST_HEAD && verdict.length > 80 - width
        ? [head, ...wrap(verdict, "    ", "      ")]
        : wrap(verdict, head.padEnd(width), " ".repeat(width));
    return [...lines, ...notes.flatMap((note) => wrap(note, "    ", "      "))];
  });
  const ofSites = sites ? siteLines(sites, true) : [];
  return [
    ...body,
    "",
    ...ofSites,
    ...(ofSites.length > 1 ? [""] : []),
    ...(figures ? verdictLines(figures) : []),
    ...[...reachNotes(rows), ...fixes(rows, fixable)].flatMap((line) => wrap(line, "", "  ")),
  ];
}

/** A guest takes one row for each replica. */
function tableRows(row: GuestRow, nowMs: number, notes: readonly string[]) {
  const { guest, name, node, replicas, firstCopies: syncs, history } = row;
  const targets = [...new Set([...replicas.map(({ place }) => place), ...syncs.map(({ target }) => target)])];
  return (targets.length > 0 ? targets : ["-"]).map((target, index, all) => {
    const { time = null, answered } = replicas.find(({ place }) => place === target) ?? {};
    const none = target === "-" ? "-" : answered === false ? "unknown" : "none";
    const age = time === null ? none : formatAgo(time * 1000, nowMs);
    return {
      cells:
        index === 0
          ? [`${guest} ${name ?? ""}`.slice(0, 24), node, target, age, history ? historyCell(history) : "-"]
          : ["", "", target, age, ""],
      verdict: index === 0 ? verdictOf(row) : "",
      notes: index === all.length - 1 ? notes : [],
    };
  });
}

function verdictOf({ guest, protection, firstCopies }: GuestRow): string {
  if (!protection) return "-";
  return protection.verdict === "unprotected" && awaitedSync(firstCopies, guest)?.fix === null
    ? "NOT PROTECTED YET"
    : protection.text;
}

/** The loss of the guest's site is mentioned only if it ends differently from that of its node. */
function siteNotes(
  { guest, protection, answered, firstCopies, replicas }: GuestRow,
  fate: GuestFate | undefined,
): string[] {
  if (!fate || fate.text === protection?.text) return [];
  // A job that a failover has paused must not be enabled, because it would overwrite unreplicated changes.
  const isWaiting = awaitedSync(firstCopies, guest) || replicas.some(({ paused }) => paused);
  const isFixable = answered && fate.verdict !== "unknown" && !isWaiting;
  const fixes = new Set(isFixable ? fate.obstacles.map(({ fix }) => fix) : []);
  return [`if its site fails: ${fate.text}${fixes.size > 0 ? `. Fix: ${[...fixes].join("; ")}` : ""}`];
}

function lackNotes({ guest, protection, firstCopies: syncs }: GuestRow): string[] {
  const lacks =
    protection?.verdict === "unprotected" && !awaitedSync(syncs, guest) ? protection.obstacles : [];
  const reasons = [
    // The row itself shows that the guest has no replica.
    ...lacks.filter(({ code }) => code !== "no-replica"),
    ...(protection?.adjustments.filter(({ risky }) => risky) ?? []),
  ];
  return [...new Set(reasons.map(({ why }) => why))];
}

function notesOf(
  { protection, replicas, firstCopies: syncs, backup, history }: GuestRow,
  nowMs: number,
): string[] {
  const where = backup?.place ? ` on ${backup.place}` : "";
  return [
    ...syncs.map(({ target, words }) => `${target}: initial sync, ${words}`),
    ...cardsOf(protection).flatMap(({ card, kind, address, why }) => {
      if (why !== null) return `!! NOT REACHABLE there: ${why}`;
      if (kind === "offsite") return `${card} stays reachable as ${address}`;
      return kind === "home" ? `${card} stays on its LAN` : [];
    }),
    ...replicas.flatMap(({ place, job, enabled, failed, paused, outOfSpace, error }) => [
      ...(failed ? [failure(job, place, outOfSpace ? `${outOfSpace} ran out of space` : error)] : []),
      ...(paused ? [`job ${job} is paused until the unreplicated changes on ${place} are saved`] : []),
      ...(enabled || paused || syncs.some(({ target }) => target === place)
        ? []
        : [`!! job ${job} is disabled`]),
    ]),
    ...(history ? historyNotes(history) : []),
    ...(backup?.failed ? [`!! the last backup${where} failed`] : []),
    ...(backup?.time && protection?.source !== "backup"
      ? [`last backup${where}: ${formatAgo(backup.time * 1000, nowMs)}`]
      : []),
    ...(protection?.remarks ?? []).map((remark) => `!! ${remark}`),
  ];
}

function failure(job: string, target: string, reason: string | undefined): string {
  return `!! the last run of job ${job} to ${target} failed${reason ? `: ${reason}` : ""}`;
}

/** What becomes of the cards of a guest that starts. */
function cardsOf(protection: GuestRow["protection"]) {
  return protection?.obstacles.length === 0 ? protection.network : [];
}

function reachNotes(rows: readonly GuestRow[]): string[] {
  const safe = rows.flatMap(({ protection }) =>
    protection && survives(protection.verdict) ? protection : [],
  );
  const unreachable = safe.filter(({ reachable }) => reachable === false).length;
  const isDisabled = safe.some(({ network }) =>
    network.some(({ kind, why }) => kind === "disabled" && why === null),
  );
  return [
    ...(unreachable > 0 ? [`${counted(unreachable, "guest")} would start, but not be reachable.`] : []),
    ...(isDisabled
      ? [
          "At another site, guests may not be reachable. To let them keep their addresses: tailmox network enable",
        ]
      : []),
  ];
}

/** Guests with the same fix share a line. The fixes of an unreachable node's guests would have to be run on that node. */
function fixes(rows: readonly GuestRow[], fixable: readonly GuestRow[]): string[] {
  const all = fixable.flatMap(({ guest, answered, protection, replicas, firstCopies: syncs }) => {
    const isPaused = replicas.some(({ place, paused }) => paused && place === protection?.node);
    const isWaiting =
      protection?.source === "none" && (awaitedSync(syncs, guest) || protection.verdict === "unknown");
    const problems =
      protection && answered && !isWaiting && !isPaused
        ? [...protection.obstacles, ...protection.adjustments.filter(({ risky }) => risky)]
        : [];
    const [unreplicated, others] = [true, false].map((is) =>
      problems.filter(({ code }) => (code === "no-replica") === is),
    );
    const texts = new Set(
      [
        ...syncs,
        ...replicas.filter(({ paused }) => !paused),
        ...(others ?? []),
        ...cardsOf(protection),
      ].flatMap(({ fix }) => fix ?? []),
    );
    return [
      ...(unreplicated?.length ? [{ guest, target: protection?.node, fix: undefined }] : []),
      ...[...texts].map((fix) => ({ guest, target: undefined, fix })),
    ];
  });
  const unreachable = new Set(
    rows.flatMap(({ node, answered, failover = node }) => (answered ? [] : failover)),
  );
  return [
    ...[...unreachable].map((node) => `${node} is unreachable. If it has failed: tailmox failover ${node}`),
    ...[...Map.groupBy(all, ({ fix, target }) => fix ?? target).values()].map((same) => {
      const ids = same.map(({ guest }) => guest);
      return `Fix ${ids.join(", ")}: ${same[0]?.fix ?? `tailmox replicate ${ids.join(" ")} ${same[0]?.target}`}`;
    }),
  ];
}
