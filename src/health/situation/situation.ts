/**
 * Decides which phase of an outage the cluster is in, and what the owner should do next. It is pure, so `status`, the
 * dashboard and the alerts give the same answer from the same facts.
 */

import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { votesOf } from "../../cluster/inspection/votes.ts";
import { counted, formatGuests, listed } from "../../format.ts";
import {
  describeSavedData,
  hasSavedData,
  isOpen,
  isRestorePoint,
  shortName,
} from "../../state/records/failovers.ts";
import { causeOf } from "../diagnose.ts";
import { type Finding, sentenceOf } from "../finding.ts";
import { type Answer, fixOf, isOrAre, type Scene } from "./answer.ts";
import { withConsequencesHidden } from "./consequences.ts";
import {
  describeRunning,
  failoverRecords,
  type KnownGuests,
  locateGuests,
  movedGuest,
  withPresentOwners,
} from "./guests.ts";
import { missingNodes, namesOf } from "./missing.ts";
import { duringOutage } from "./outage.ts";
import type { LocatedGuest, Situation } from "./schema.ts";

interface Assessed {
  readonly situation: Situation;
  /** It is undefined if the guests could not be read. */
  readonly guests: readonly LocatedGuest[] | undefined;
  /** All findings. Those that the situation states or explains are marked as hidden. */
  readonly findings: readonly Finding[];
  /** Those that it states. */
  readonly stated: readonly Finding[];
}

/** `findings` come from `diagnose`. `guests` is undefined if they could not be read. */
export function assessSituation(
  facts: InspectedCluster,
  findings: readonly Finding[],
  guests: KnownGuests | undefined,
  nowMs: number,
): Assessed {
  const known = guests && withPresentOwners(facts, guests);
  const located = known && locateGuests(facts, known);
  const scene = { facts, findings, known, located: located ?? [], missing: missingNodes(facts), nowMs };
  const answer =
    cutOff(scene) ?? duringOutage(scene) ?? disconnected(scene) ?? returned(scene) ?? calm(scene);
  const { phase, headline, notes = [], nodes = [], since = null, next = null, told = [] } = answer;
  const away = phase === "away" ? [] : describeAbsence(scene);
  return {
    situation: {
      phase,
      headline,
      notes: [...notes, ...away, ...describeDeletions(known)],
      nodes,
      since,
      guests: answer.guests ?? [],
      next,
    },
    guests: located,
    findings: withConsequencesHidden(facts, findings, told),
    stated: told,
  };
}

/** Proxmox keeps its lock if ZFS refuses to destroy a snapshot (src/restore/scheduled/repair.ts). */
function describeDeletions(known: KnownGuests | undefined): string[] {
  return (known?.guests ?? [])
    .filter(({ settings }) => settings.get("lock") === "snapshot-delete")
    .map(
      ({ title }) =>
        `The deletion of a snapshot has locked ${title}. If it has failed because saved data or a clone needs that snapshot, tailmox finishes it within about five minutes.`,
    );
}

/** With one of these, a node knows that it is the one that has dropped out. */
const OWN_FAULTS = ["tailscale-down", "no-internet", "on-lan", "moved-address", "shut-out", "removed"];

/** The others are probably fine, so a failover from here would cause a split brain. */
function cutOff({ facts, findings, located, missing }: Scene): Answer | undefined {
  const here = facts.members.find((member) => member.here)?.name ?? "";
  const cause = findings.find(({ id, members }) => OWN_FAULTS.includes(id) && members.includes(here));
  if (!cause || missing.unreachable.length + missing.disconnected.length === 0) return undefined;
  const unseen = namesOf(missing.unreachable);
  // A self-hosted control server fails with its site. After a failover, the owner has said that this is what happened.
  const hasFailedOver = failoverRecords(facts).some((one) => isOpen(one) && unseen.includes(one.fromNode));
  if (cause.id === "no-internet" && hasFailedOver) return undefined;
  return {
    phase: "cut-off",
    headline: sentenceOf(cause, facts),
    notes: [
      cause.why,
      ...(unseen.length > 0 ? [`The state of ${listed(unseen)} cannot be seen from here.`] : []),
      ...describeRunning(located),
    ],
    nodes: unseen,
    next: fixOf(cause, facts),
    told: [cause, ...findings.filter(({ id }) => id === "no-quorum" || id === "vote-silent")],
  };
}

/** A failover refuses while the node answers, so the cause has to be fixed. */
function disconnected({ facts, findings, located, missing }: Scene): Answer | undefined {
  const nodes = namesOf(missing.disconnected);
  const [first] = nodes;
  if (first === undefined) return undefined;
  const cause = findings.find(({ id }) => id === "split") ?? causeOf(first, findings);
  if (!cause) return undefined;
  const noQuorum = findings.filter(({ id }) => id === "no-quorum");
  const records = failoverRecords(facts);
  return {
    phase: "disconnected",
    headline: `${sentenceOf(cause, facts)}${noQuorum.length > 0 ? " Quorum is lost." : ""}`,
    notes: [cause.why, ...describeRunning(located)],
    nodes,
    guests: located
      .filter(({ failedOverFrom }) => nodes.includes(failedOverFrom ?? ""))
      .map((one) => movedGuest(one, records)),
    next: fixOf(cause, facts),
    told: [cause, ...noQuorum],
  };
}

/** While one of these remains, a failback would be refused or time out. */
const BLOCK_FAILBACK = [
  "guest-stray",
  "guest-left-off",
  "takeover-stalled",
  "undo-unfinished",
  "move-unfinished",
];

function returned(scene: Scene): Answer | undefined {
  const { facts, findings, located, missing } = scene;
  if (!votesOf(facts)?.quorate) return undefined;
  const away = namesOf([...missing.away, ...missing.disconnected]);
  const waiting = located.filter(
    ({ node, failedOverFrom: from }) => from !== null && !away.includes(from) && !away.includes(node),
  );
  if (waiting.length === 0) return undefined;
  const nodes = [...new Set(waiting.flatMap(({ failedOverFrom }) => failedOverFrom ?? []))];
  const ids = waiting.map(({ guest }) => guest);
  const records = failoverRecords(facts).filter(
    ({ guest, fromNode }) => ids.includes(guest) && nodes.includes(fromNode),
  );
  const saving = records.filter(isOpen).map(({ guest }) => guest);
  const back = wayBack(scene, waiting);
  const answer = {
    phase: "returned" as const,
    headline: `${listed(nodes)} ${isOrAre(nodes)} back online. ${counted(ids.length, "guest")} ${ids.length === 1 ? "has" : "have"} not failed back yet.`,
    nodes,
    guests: waiting.map((one) => movedGuest(one, records)),
  };
  const blocker = findings.find(
    ({ id, guest }) => BLOCK_FAILBACK.includes(id) && (!guest || ids.includes(guest)),
  );
  if (blocker)
    return { ...answer, notes: [sentenceOf(blocker, facts)], next: fixOf(blocker, facts), told: [blocker] };
  if (saving.length > 0) {
    return {
      ...answer,
      notes: [
        `The unreplicated changes of ${formatGuests(saving)} are being saved. A failback waits for that.`,
      ],
      next: back,
      told: findings.filter(({ id }) => id === "takeover"),
    };
  }
  // A failback ends the choice between the two histories, so the owner should see the other one first.
  // The records decide this, because the monitor has the finding only once it has read all nodes again.
  const all = failoversOf(facts.members);
  const kept = all.filter((one) => one.stage === "closed" && !isRestorePoint(one) && hasSavedData(one));
  const unseen = kept.find((one) => records.includes(one));
  if (!unseen) return { ...answer, notes: [], next: back };
  return {
    ...answer,
    notes: [sentenceOf({ what: describeSavedData(kept) }, facts), `To fail back afterwards: ${back.command}`],
    next: {
      text: "To inspect the saved data first",
      command: `tailmox failover --unreplicated ${shortName(unseen, all)}`,
    },
    told: findings.filter(({ id }) => id === "kept"),
  };
}

function wayBack({ missing }: Scene, waiting: readonly LocatedGuest[]) {
  const [origin, other] = new Set(waiting.flatMap(({ failedOverFrom }) => failedOverFrom ?? []));
  // Without VMIDs it would end with an error about the guests that have to stay.
  const words =
    missing.away.length > 0 ? waiting.map(({ guest }) => guest) : origin && !other ? [origin] : [];
  const text = `To move ${waiting.length === 1 ? "the guest" : "the guests"} back`;
  return { text, command: ["tailmox", "failback", ...words].join(" ") };
}

function calm(scene: Scene): Answer {
  const away = namesOf(scene.missing.away);
  const running = describeRunning(scene.located.filter(({ node }) => !away.includes(node)));
  const [absence] = describeAbsence(scene);
  if (absence === undefined) return { phase: "normal", headline: running.join(" ") };
  return { phase: "away", headline: absence, notes: running, nodes: away };
}

function describeAbsence({ missing, located }: Scene): string[] {
  const away = namesOf(missing.away);
  if (away.length === 0) return [];
  const off = located.filter(({ node }) => away.includes(node)).length;
  const guests = off === 0 ? "" : `, with ${counted(off, "guest")}`;
  return [`${listed(away)} ${isOrAre(away)} offline on purpose${guests}.`];
}
