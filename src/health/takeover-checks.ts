import { guestWords } from "../format.ts";
import { isStarting } from "./age.ts";
import type { ClusterFacts, MemberFacts } from "./facts.ts";
import type { Check, Finding } from "./finding.ts";
import { isOpen, keptWords, type Takeover } from "./takeovers.ts";

/** What guests wrote on a lost host after their last copy. */
export const takeoverChecks: readonly Check[] = [rollbackAhead, openTakeovers, keptWrites];

function rollbackAhead({ members }: ClusterFacts): Finding[] {
  const untried = members.flatMap(({ untriedJobs = [] }) => untriedJobs);
  return members.flatMap(({ name }): Finding[] => {
    const guests = untried.filter(({ target }) => target === name);
    if (guests.length === 0 || !isAway(members, name)) return [];
    return [
      {
        id: "rollback-ahead",
        level: "danger",
        members: [],
        what: `when ${name} is back, Proxmox overwrites what it has of ${numbers(guests)}`,
        why: `If HA took a guest from ${name}, what it wrote there after its last copy is then lost.`,
        fix: `before you switch it on: tailmox takeover ${name}`,
      },
    ];
  });
}

function openTakeovers({ members }: ClusterFacts): Finding[] {
  const byHost = Map.groupBy(takeoversOf(members).filter(isOpen), ({ lost }) => lost);
  return [...byHost].map(([lost, open]) => {
    const about = { members: [], why: `Replication to ${lost} is disabled until then, and must stay so.` };
    const writes = `what ${numbers(open)} last wrote on ${lost}`;
    const keeper = members.find(({ name }) => name === open[0]?.keeper);
    const stalled = { ...about, id: "takeover-stalled", level: "danger" } as const;
    if (!keeper || isAway(members, keeper.name) || (keeper.awaitsLostHosts === false && !isStarting(keeper)))
      return { ...stalled, what: `no member is going to save ${writes}`, fix: `tailmox takeover ${lost}` };
    const failed = open.find(({ trouble }) => trouble !== undefined);
    if (failed) {
      const what = `what guest ${failed.guest} last wrote on ${lost} cannot be saved: ${failed.trouble}`;
      return { ...stalled, what, fix: `mend that; it is tried again each minute` };
    }
    const waits = { ...about, id: "takeover", level: "advice" } as const;
    return isAway(members, lost)
      ? {
          ...waits,
          what: `${writes} is saved when it is back`,
          fix: `if it never returns: tailmox remove ${lost}`,
        }
      : { ...waits, what: `${writes} is being saved`, fix: "wait, and do not migrate these guests" };
  });
}

function keptWrites({ members }: ClusterFacts): Finding[] {
  const byStage = Map.groupBy(
    takeoversOf(members).filter((one) => !isOpen(one)),
    ({ stage }) => stage,
  );
  return [...byStage].map(([stage, kept]) => ({
    id: stage === "kept" ? "kept" : "kept-shown",
    // Somebody has to be told once.
    level: stage === "kept" ? "danger" : "advice",
    members: [],
    what: `${kept.map(keptWords).join(", ")} are kept`,
    why: "That was written on a lost host after the last copy, so the running guest does not have it.",
    fix: `tailmox takeover --kept ${kept[0]?.guest}${stage === "kept" ? "" : " --delete, once you have what you need"}`,
  }));
}

function takeoversOf(members: readonly MemberFacts[]): Takeover[] {
  return members.find(({ here }) => here)?.takeovers?.takeovers ?? [];
}

function isAway(members: readonly MemberFacts[], name: string): boolean {
  const present = members.find(({ here }) => here)?.quorum?.presentIds;
  return members.some((member) => member.name === name && present?.includes(member.id) === false);
}

function numbers(some: readonly { readonly guest: string }[]): string {
  return guestWords(some.map(({ guest }) => guest));
}
