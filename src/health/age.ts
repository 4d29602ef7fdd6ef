import type { ClusterFacts, NodeFacts } from "../pve/probes.ts";
import type { Finding } from "./finding.ts";

/**
 * Facts have an age, and a verdict is no newer than its oldest fact. `status` and `doctor` ask all members at one moment,
 * and may judge at once. A monitor has read them at several: while something changes, the new answer of one member stands
 * beside the old one of another, and together they tell of a fault that never was. So what it finds counts once it is
 * found again from answers that were all read since.
 */
export function openAges(): (facts: ClusterFacts, nowMs: number) => IsSure {
  /** When each was first found; nobody knows what was before the first round. */
  let before: ReadonlyMap<string, number> | undefined;
  return (facts, nowMs) => {
    const known = before;
    const found = new Map<string, number>();
    before = found;
    return ({ id, members }) => {
      const keys = members.length === 0 ? [id] : members.map((name) => `${id} ${name}`);
      // Another member may join those that it is about: that is nothing new.
      const firstMs = known ? Math.min(...keys.map((key) => known.get(key) ?? nowMs)) : -Infinity;
      for (const key of keys) found.set(key, firstMs);
      if (OF_ONE_FACT.includes(id)) return true;
      return restsOn(facts, members).every(({ ageMs }) => nowMs - ageMs >= firstMs);
    };
  };
}

/** Whether a finding may be believed yet. */
export type IsSure = (finding: Pick<Finding, "id" | "members">) => boolean;

/** What corosync's members have agreed on, and what was counted for minutes: there is nothing to wait for. */
const OF_ONE_FACT: readonly string[] = ["member-away", "no-quorum", "lossy"];

/** Whether it can be seen that a finding is over: of a member that does not answer nobody knows that it is well again. */
export function isTold({ members }: ClusterFacts, id: string, names: readonly string[]): boolean {
  const own = OF_ONE_FACT.includes(id) || names.length === 0;
  // A member that is off on purpose since is still off.
  const present = members.find(({ here }) => here)?.quorum?.presentIds ?? [];
  const isAway = members.some((member) => names.includes(member.name) && !present.includes(member.id));
  if (id === "member-away" && isAway) return false;
  return members
    .filter(({ name, here }) => (own ? here : names.includes(name)))
    .every(({ silent }) => silent === undefined);
}

/** How old a verdict is: that of a finding, or without one that all is well. */
export function ageOfVerdict(
  facts: ClusterFacts,
  worst: Pick<Finding, "id" | "members"> | undefined,
): number {
  if (worst && OF_ONE_FACT.includes(worst.id)) return 0;
  return Math.max(0, ...restsOn(facts, worst?.members ?? []).map(({ ageMs }) => ageMs));
}

/** Those whose answers tell of these members; without names, of all. */
function restsOn({ members }: ClusterFacts, names: readonly string[]): readonly NodeFacts[] {
  return members.filter(
    ({ name, here, silent }) =>
      here || (silent === undefined && (names.length === 0 || names.includes(name))),
  );
}

/** It was booted a moment ago: what does not run there yet is no fault. */
export function isStarting({ upMs }: Pick<NodeFacts, "upMs">): boolean {
  return upMs !== undefined && upMs < BOOT_MS;
}

/** Hosts with slow disks need minutes until Tailscale, corosync and Proxmox have found each other. */
const BOOT_MS = 3 * 60_000;
