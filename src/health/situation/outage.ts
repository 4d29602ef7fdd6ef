/** The answer while a node or a site is unreachable, before and after its failover. */

import { ageOf } from "../../ages.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { inspectedSites } from "../../cluster/inspection/sites.ts";
import { inspectedPrimary, votesOf } from "../../cluster/inspection/votes.ts";
import { formatSite } from "../../cluster/sites/arguments.ts";
import { siteWith } from "../../cluster/sites/sites.ts";
import { capitalized, counted, listed, longTime } from "../../format.ts";
import { isCovered, whyLocked } from "../../quorum/no-quorum/coverage.ts";
import { dueStart, isOpen, willBeStarted } from "../../state/records/failovers.ts";
import { sentenceOf } from "../finding.ts";
import { type Answer, fixOf, isOrAre, type Scene } from "./answer.ts";
import { countRunning, describeRunning, failoverRecords, movedGuest, strandedGuests } from "./guests.ts";
import { type Failure, failuresOf, failureTimes, namesOf } from "./missing.ts";
import type { AffectedGuest } from "./schema.ts";

interface Outage extends Scene {
  readonly failures: readonly Failure[];
  readonly nodes: readonly string[];
  readonly quorate: boolean;
  readonly failedAtMs: ReadonlyMap<string, number>;
  /** The guests that are still on these nodes. */
  readonly stranded: readonly AffectedGuest[];
  /** The nodes from which a guest has been failed over. */
  readonly handled: readonly string[];
}

export function duringOutage(scene: Scene): Answer | undefined {
  const { facts, findings, known, located, missing, nowMs } = scene;
  if (missing.unreachable.length === 0) return undefined;
  const failures = failuresOf(facts, missing.unreachable);
  const nodes = failures.flatMap((one) => one.nodes);
  const quorate = votesOf(facts)?.quorate === true;
  const failedAtMs = failureTimes(facts, missing.unreachable);
  const sinceMs =
    failedAtMs.size === missing.unreachable.length ? Math.max(...failedAtMs.values()) : undefined;
  const lost = new Set([...nodes, ...namesOf([...missing.away, ...missing.disconnected])]);
  const loss = { lost, lostSite: failures.find(({ site }) => site)?.site?.name, failedAtMs, nowMs, quorate };
  const records = failoverRecords(facts);
  const onThem = located.filter(({ node }) => nodes.includes(node));
  const stranded = known ? strandedGuests(onThem, known, loss) : [];
  const moved = located
    .filter(({ node, failedOverFrom }) => !nodes.includes(node) && nodes.includes(failedOverFrom ?? ""))
    .map((one) => movedGuest(one, records, loss));
  const handled = [
    ...moved.flatMap(({ failedOverFrom }) => failedOverFrom ?? []),
    ...records.filter(isOpen).map((one) => one.fromNode),
  ];
  const outage = { ...scene, failures, nodes, quorate, stranded, handled, failedAtMs };
  const common = { nodes, since: sinceMs === undefined ? null : Math.floor(sinceMs / 1000) };
  const told = findings.filter(
    ({ id, members }) =>
      ["no-quorum", "takeover"].includes(id) ||
      (id === "vote-silent" && !quorate) ||
      (id === "member-away" && members.every((name) => lost.has(name) && !isDisconnected(scene, name))),
  );
  const lastedMs = sinceMs === undefined ? undefined : ageOf(sinceMs, nowMs);
  const duration = lastedMs === undefined ? "" : ` for ${longTime(lastedMs)}`;
  if (seemsCutOff(outage)) return { ...common, ...alone(outage), told };

  const advice = adviceOf(outage);
  const subject = listed(failures.map(({ site, word }) => (site ? `site ${formatSite(site)}` : word)));
  const verb = duration === "" ? isOrAre(failures) : failures.length === 1 ? "has been" : "have been";
  const rebooted = facts.members.find(({ here }) => here)?.upgrade?.node;
  const isDone = moved.length > 0 && !advice.isPending;
  const remaining = located.filter(({ node, running }) => !lost.has(node) && running !== null);
  return {
    ...common,
    phase: isDone ? "failed-over" : "outage",
    headline:
      `${failures[0]?.site ? capitalized(subject) : subject} ${verb} unreachable${duration}.` +
      (quorate || isForming(outage) ? "" : " Quorum is lost.") +
      (isDone
        ? ` ${counted(moved.length, "guest")} ${moved.length === 1 ? "was" : "were"} failed over.`
        : ""),
    notes: [
      ...(rebooted !== undefined && nodes.includes(rebooted) && moved.length === 0
        ? [`${rebooted} is being upgraded, so it may only be rebooting.`]
        : []),
      ...describePrimary(outage),
      ...describeStranded(outage, moved.length > 0),
      ...(moved.length > 0 || remaining.length === 0
        ? []
        : [`On the other nodes, ${countRunning(remaining)}.`]),
      ...(advice.notes ?? []),
    ],
    guests: [...stranded, ...moved],
    next: advice.next ?? null,
    told: [...told, ...(advice.told ?? [])],
  };
}

function isDisconnected({ missing }: Scene, name: string): boolean {
  return namesOf(missing.disconnected).includes(name);
}

/** The links show a failure some seconds before corosync has agreed on it, and on the votes that remain. */
function isForming({ facts, missing }: Outage): boolean {
  const counted = facts.members.find(({ here }) => here)?.quorum?.presentIds ?? [];
  return missing.unreachable.some(({ id }) => counted.includes(id));
}

function describePrimary({ facts, nodes, quorate, handled, stranded, failures }: Outage): string[] {
  const primary = inspectedPrimary(facts);
  if (primary === undefined || nodes.some((name) => handled.includes(name))) return [];
  if (nodes.includes(primary))
    return [`${primary} is at the primary site, so it keeps working if only the connection has failed.`];
  // Without guests there, the advice names this command.
  const away = stranded.length > 0 ? ` If this is on purpose: tailmox away ${failures[0]?.word}` : "";
  return quorate
    ? [`${primary} is at the primary site and keeps working. Only replication has to wait.${away}`]
    : [];
}

function describeStranded({ known, stranded, nodes }: Outage, hasMoved: boolean): string[] {
  if (!known) return ["The guests could not be read."];
  if (stranded.length === 0) return hasMoved ? [] : [`There is no guest on ${listed(nodes)}.`];
  const count = counted(stranded.length, "guest");
  return [
    `${count} ${isOrAre(stranded)} ${hasMoved ? "still down" : "down"}, unless only the connection has failed.`,
  ];
}

const TOGETHER_MS = 60_000;

/** Two sites rarely fail at once. A node without quorum that reaches no other site has more likely lost its uplink. */
function seemsCutOff(outage: Outage): boolean {
  const { facts, nodes, quorate, missing, handled, failedAtMs } = outage;
  if (quorate || isForming(outage) || nodes.some((name) => handled.includes(name))) return false;
  const sites = inspectedSites(facts);
  const own = facts.members.find(({ here }) => here);
  const ownSite = siteWith(sites, own?.name ?? "");
  const absent = [...nodes, ...namesOf(missing.away)];
  if (
    !own ||
    !ownSite ||
    facts.members.some(({ name }) => !absent.includes(name) && !ownSite.nodes.includes(name))
  )
    return false;
  const latestMs = Math.max(...failedAtMs.values());
  const together = nodes.filter((name) => !(latestMs - (failedAtMs.get(name) ?? latestMs) > TOGETHER_MS));
  const silent = together.map((name) => siteWith(sites, name)?.name);
  if (sites.qdevice && sites.qdevice.site !== ownSite.name) {
    if (own.quorum?.devices.get(own.id)?.startsWith("A,V")) return false;
    silent.push(sites.qdevice.site);
  }
  return new Set(silent.filter((name) => name !== undefined && name !== ownSite.name)).size > 1;
}

function alone({ facts, nodes, located, failures, stranded }: Outage): Answer {
  const here = facts.members.find((member) => member.here)?.name;
  const failure = failures.find((one) =>
    stranded.some((guest) => one.nodes.includes(guest.node) && guest.target),
  );
  return {
    phase: "cut-off",
    headline: `${here} reaches no other site, so it is probably the one that is cut off. It has no quorum.`,
    notes: [
      `${listed(nodes)} may be running normally, and may start this node's guests. Here, /etc/pve is read-only.`,
      ...describeRunning(located),
      ...(failure
        ? [`Only if you know that the other sites have failed: tailmox failover ${failure.word}`]
        : []),
    ],
    next: {
      text: "Run tailmox status at another site if you can. To test the connection from here",
      command: `tailmox check ${nodes[0]}`,
    },
  };
}

interface Advice extends Pick<Answer, "next" | "notes" | "told"> {
  /** Whether guests are still waiting to be started. */
  readonly isPending?: boolean;
}

/** These say what an unfinished failover needs, or what must happen before the node returns. */
const COME_FIRST = ["guest-left-off", "takeover-stalled", "rollback-ahead"];

function adviceOf(outage: Outage): Advice {
  const { facts, findings, stranded, nodes, quorate, handled, missing } = outage;
  if (isForming(outage)) {
    const text = "corosync has yet to confirm the failure. Check again in half a minute";
    return { isPending: true, next: { text, command: "tailmox status" } };
  }
  const here = facts.members.find((member) => member.here);
  if (here && missing.disconnected.includes(here))
    return {
      isPending: true,
      next: {
        text: "This node is not part of the cluster now. Run tailmox status on another one.",
        command: null,
      },
    };
  const failover = failoverAdvice(outage);
  if (failover) return failover;
  const urgent = findings.find(({ id }) => COME_FIRST.includes(id));
  if (urgent)
    return {
      isPending: urgent.id === "guest-left-off",
      notes: [sentenceOf(urgent, facts)],
      next: fixOf(urgent, facts),
      told: [urgent],
    };
  // The monitor has no finding about this until it has read all nodes again.
  if (failoverRecords(facts).some((one) => willBeStarted(one) && nodes.includes(one.fromNode)))
    return {
      isPending: true,
      next: { text: "A failover has begun. To see its state", command: "tailmox failover" },
    };
  if (stranded.some(({ state }) => state === "ha")) {
    const text = "HA needs up to 4 min to recover a guest. To watch it";
    return { isPending: true, next: { text, command: "ha-manager status" } };
  }
  const names = listed(nodes);
  if (!quorate) {
    const command = ownStartCommand(outage);
    if (command)
      return {
        notes: [
          `Bring ${names} back online. To change anything else before then, you need quorum: tailmox recover`,
        ],
        next: { text: OWN_START, command },
      };
    const text = `Bring ${names} back online. If that takes too long, restore quorum on this side`;
    return {
      notes: quorumNotes(outage),
      next: { text, command: "tailmox recover" },
    };
  }
  if (nodes.some((name) => handled.includes(name))) {
    const text = `Bring ${names} back online when you can. tailmox then saves the changes that were not replicated, and you can fail back.`;
    return { next: { text, command: null } };
  }
  return {
    notes: stranded.length === 0 ? [`If this is on purpose: tailmox away ${outage.failures[0]?.word}`] : [],
    next: {
      text: `Power ${names} on. If that is not the cause, test the connection`,
      command: `tailmox check ${nodes[0]}`,
    },
  };
}

const OWN_START = "This node's own guests need no quorum. To start them";

/** Starts the guests that Proxmox would have started at boot, unless their tag says to wait. That is safer than forcing quorum. */
function ownStartCommand({ facts, known, located, quorate }: Outage): string | undefined {
  const here = facts.members.find((member) => member.here)?.name;
  const ids = (known?.guests ?? [])
    .filter(
      ({ id, home }) => home === here && located.some((one) => one.guest === id && one.running === false),
    )
    .filter((guest) => isCovered("all", guest) && !whyLocked(guest))
    .map(({ id }) => id);
  return quorate || ids.length === 0 ? undefined : `tailmox guest start ${ids.join(" ")}`;
}

function failoverAdvice(outage: Outage): Advice | undefined {
  const { facts, known, failures, stranded, handled } = outage;
  // The failover that is on record is going to start these.
  const underWay = failoverRecords(facts).flatMap((one) => (isOpen(one) && dueStart(one) ? one.guest : []));
  const commands = failures.flatMap((failure) => {
    const own = stranded.filter(
      ({ guest, node }) => failure.nodes.includes(node) && !underWay.includes(guest),
    );
    const has = (wanted: AffectedGuest["state"]) => own.some(({ state }) => state === wanted);
    const command = `tailmox failover ${failure.word}`;
    if (has("startable")) return { failure, command, text: "To start the guests elsewhere" };
    // An earlier run has looked for their backups, and its user has chosen to leave the others off.
    if (failure.nodes.some((name) => handled.includes(name))) return [];
    if (!known || has("unknown"))
      return { failure, command, text: "To see which guests can start, and start them" };
    const skipped = own.filter(({ state }) => state === "skipped").map(({ guest }) => guest);
    if (skipped.length === 0 || has("ha")) return [];
    return {
      failure,
      command: `${command} ${skipped.join(" ")}`,
      text: "If you need the guests, start them elsewhere",
    };
  });
  const [first, ...later] = commands;
  if (!first) return undefined;
  const ownStart = ownStartCommand(outage);
  return {
    isPending: true,
    notes: [
      ...(ownStart ? [`${OWN_START}: ${ownStart}`] : []),
      ...quorumNotes(outage),
      ...later.map(({ command }) => `The other guests need a second command: ${command}`),
    ],
    next: { text: first.text, command: first.command },
  };
}

function quorumNotes({ facts, quorate, nodes }: Outage): string[] {
  if (quorate) return [];
  const { qdevice } = inspectedSites(facts);
  const own = facts.members.find(({ here }) => here);
  const isSilent = qdevice !== undefined && !votesOf(facts)?.votes.get(0);
  return [
    ...(own && isStarting(own)
      ? [`${own.name} has just booted, and may not have found the others yet.`]
      : []),
    ...(isSilent ? ["The QDevice gives no vote either, so this may be the side that is cut off."] : []),
    `Without quorum, Proxmox starts no guest. Before you go on, confirm that ${listed(nodes)} ${isOrAre(nodes)} powered off.`,
  ];
}
