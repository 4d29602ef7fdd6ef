/** Reports the restores and undos that have not finished, in place of the findings that follow from them. */

import { type Activity, type ActivityFacts, activitiesOf } from "../activity/activity.ts";
import type { GuestConfigs } from "../cluster/guests/guest-configs.ts";
import { failoversOf, type InspectedCluster } from "../cluster/inspection/inspected.ts";
import { isOpen } from "../state/records/failovers.ts";
import type { SwitchSummary } from "../state/records/switches.ts";
import { type DataSwitch, undoCommand } from "../state/records/switches.ts";
import { instanceOf } from "./checks/instances.ts";
import type { Finding } from "./finding.ts";

const CONSEQUENCES: Readonly<Record<DataSwitch["stage"], string>> = {
  planned: "The guest still has the data from after the failover, and may be off.",
  switching:
    "The guest may be off, and its replication paused. Do not unlock it: its disks may be from different times.",
  switched: "The guest has its original data, but may be off, and its replicas may not have that data yet.",
};

const RESTORE_CONSEQUENCES: typeof CONSEQUENCES = {
  planned: "The guest still has its present data.",
  switching: CONSEQUENCES.switching,
  switched:
    "The guest has the data of that point, but may be off, and its replicas may not have that data yet.",
};

export function activityFindings(
  { members }: InspectedCluster,
  { guests, switches = [] }: GuestConfigs,
): Finding[] {
  const facts = { switches, failovers: failoversOf(members).filter(isOpen) };
  return guests.flatMap((guest) =>
    activitiesOf(facts, guest).flatMap((activity) => {
      const { id, home } = guest;
      if ("change" in activity) return activity.change.guest === id ? unfinished(activity.change) : [];
      if (activity.kind !== "awaiting node" || !activity.failover.isBeingUndone) return [];
      const { fromNode: node } = activity.failover;
      // An owner who has started the guest again has given the undo up.
      const isLeftOff = home !== node && instanceOf(members, id).runs === false;
      return isLeftOff
        ? unfinished({ guest: id, node, writtenOn: home, stage: "planned", kind: "undo" })
        : [];
    }),
  );
}

function unfinished(one: SwitchSummary): Finding {
  return {
    id: one.kind !== "undo" ? "restore-unfinished" : "undo-unfinished",
    level: "danger",
    guest: one.guest,
    members: [...new Set([one.node, one.writtenOn])],
    what:
      one.kind !== "undo"
        ? `the restore of guest ${one.guest} to ${one.point} has not finished`
        : `the failover of guest ${one.guest} has not been undone completely`,
    why: (one.kind !== "undo" ? RESTORE_CONSEQUENCES : CONSEQUENCES)[one.stage],
    fix: `unless that command is still running: ${undoCommand(one)}`,
  };
}

/** The findings about a guest that its activity explains. Their advice would interfere with it. */
const EXPLAINED: Partial<Record<Activity["kind"], readonly string[]>> = {
  "preparing undo": ["move-unfinished"],
  exchanging: [
    "guest-off",
    "move-unfinished",
    "replication-disabled",
    "disk-unattached",
    "left-out",
    "guest-cannot-start",
    "guest-incomplete",
    "guest-unconfirmed",
  ],
  restarting: ["guest-off"],
  finishing: ["move-unfinished"],
};

export function withoutExplained(findings: readonly Finding[], facts: ActivityFacts = {}): Finding[] {
  return findings.filter(
    ({ id, guest = "" }) =>
      !activitiesOf(facts, { id: guest }).some(({ kind }) => EXPLAINED[kind]?.includes(id)),
  );
}
