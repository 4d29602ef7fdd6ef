import type { changeFlags, Given } from "../../cli/command.ts";
import type { CommandContext, Done } from "../../cli/run.ts";
import { UserError } from "../../errors.ts";
import { alignColumns } from "../../format.ts";
import type { Gate, Host } from "../../host/host.ts";
import { ownHost } from "../../host/local.ts";
import type { Journal } from "../../host/log.ts";
import { allReached, type Reached, reachHost } from "../../pve/ssh.ts";
import { isShared, type NodeUplink, readNodeUplink, readUplinks } from "../../pve/state/bandwidth.ts";
import { formatRate, NO_UPLINKS, onlyOf, type Uplinks } from "../../pve/uplinks.ts";
import { type Roster, readRoster } from "../latency/roster.ts";

/** Who is a member, and whom root's ssh reaches. Throws E_NOTHING_TO_MEASURE where this host is in no cluster. */
export async function reachMembers({ gate, journal }: { gate: Gate; journal: Journal }) {
  const here = await ownHost(gate, journal);
  const roster = await readRoster(here, "tag:tailmox");
  if (roster.scope.kind !== "members") {
    throw new UserError("E_NOTHING_TO_MEASURE", "this host is not in a cluster", {
      likely: "tailmox up has not been run on this host yet",
      fix: "run tailmox up on this host",
    });
  }
  const reached = await Promise.all(
    roster.hosts.map(async (host) => [host.name, await reachHost(here, host)] as const),
  );
  return { here, roster, reached: new Map(reached) };
}

export async function readMembers(
  { hosts }: Roster,
  reached: ReadonlyMap<string, Reached>,
): Promise<ReadonlyMap<string, NodeUplink>> {
  const read = hosts.map(async ({ name, address }) => {
    const one = reached.get(name);
    return one?.kind === "host" ? [[name, await readNodeUplink(one.host, address)] as const] : [];
  });
  return new Map((await Promise.all(read)).flat());
}

/** All that is known before something is changed. */
export interface Found {
  readonly here: Host;
  readonly roster: Roster;
  readonly members: readonly NodeUplink[];
  readonly lines: Uplinks;
}

/** All members, of which none may be missing. Throws E_MEMBER_UNREACHED, and E_USAGE where `wanted` is none. */
export async function lookAtMembers(place: CommandContext, wanted?: string): Promise<Found> {
  const { here, roster, reached } = await reachMembers(place);
  const names = roster.hosts.map(({ name }) => name);
  if (wanted !== undefined && !names.includes(wanted)) {
    throw new UserError("E_USAGE", `"${wanted}" is not a node of this cluster`, {
      likely: "a typo, or you gave the tailnet name instead of the node name",
      fix: `use one of: ${names.join(", ")}`,
    });
  }
  allReached(reached);
  const members = [...(await readMembers(roster, reached)).values()];
  return { here, roster, members, lines: onlyOf(names, await readUplinks(here)) };
}

export type ChangeFlags = Given<typeof changeFlags>;

export function ui({ screen, ask, journal }: CommandContext) {
  return { progress: screen, ask, journal };
}

export function dryRun(notes: readonly string[] = []): Done {
  const result = { outcome: "dry run", notes };
  return { outcome: "dry run", result, lines: ["", ...notes, "Dry run: nothing was changed."] };
}

/** One member as `--json` has it; null is unknown. */
export interface MemberRow {
  readonly name: string;
  readonly up: number | null;
  readonly down: number | null;
  readonly how: "measured" | "given" | null;
  readonly time: string | null;
  /** "outdated": by figures that have changed since. */
  readonly set: "shared" | "outdated" | "nothing" | "not reached" | "no tc" | `${string}, not by tailmox`;
}

export function memberRows(
  { hosts }: Roster,
  members: ReadonlyMap<string, NodeUplink>,
  lines: Uplinks = NO_UPLINKS,
): MemberRow[] {
  return hosts.map(({ name }) => {
    const { up = null, down = null, how = null, time = null } = lines.lines[name] ?? {};
    return { name, up, down, how, time, set: setWord(members.get(name), lines) };
  });
}

function setWord(member: NodeUplink | undefined, lines: Uplinks): MemberRow["set"] {
  if (!member) return "not reached";
  const { shaping } = member;
  if (typeof shaping === "object") return `${shaping.foreign}, not by tailmox`;
  if (shaping !== "ours") return shaping;
  return isShared(member.host.name, member, lines) ? "shared" : "outdated";
}

export function tableOf(rows: readonly MemberRow[]): string[] {
  const rate = (mbit: number | null) => (mbit === null ? "?" : formatRate(mbit));
  return alignColumns([
    ["node", "upload", "download", "source", "traffic shaping"],
    ...rows.map(({ name, up, down, how, time, set }) => {
      const known = how === null ? "-" : `${how === "given" ? "entered" : how} ${time?.slice(0, 10)}`;
      return [name, rate(up), rate(down), known, SET_WORDS.get(set) ?? set];
    }),
  ]);
}

const SET_WORDS: ReadonlyMap<string, string> = new Map([
  ["shared", "on"],
  ["nothing", "off"],
  ["not reached", "unknown (unreachable)"],
  ["no tc", "off (tc is missing)"],
  ["outdated", "on, with outdated rates"],
]);
