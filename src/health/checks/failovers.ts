import {
  failoversOf,
  type InspectedCluster,
  type InspectedNode,
} from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { formatGuests } from "../../format.ts";
import {
  describeObstacle,
  describeSavedData,
  type Failover,
  type FailoverRecord,
  hasSavedData,
  isOfOutage,
  isOpen,
  isRestorePoint,
  oldDisksOf,
  pointNameOf,
  shortName,
  spaceAdvice,
} from "../../state/records/failovers.ts";
import { shownName } from "../../storage-tools/volume-names.ts";
import type { Check, Finding } from "../finding.ts";
import { instanceOf } from "./instances.ts";
import { formatMeasured } from "./saved-space.ts";

/** Checks for changes that guests made on a failed node after their last replication. */
export const failoverChecks: readonly Check[] = [
  rollbackAhead,
  openFailovers,
  ranTwice,
  savedData,
  restorePoints,
  differingReplicas,
];

/** A job that has never run from the guest's current node will roll its target back, unless the target has a hold. */
function rollbackAhead({ members }: InspectedCluster): Finding[] {
  const untried = members.flatMap(({ untriedJobs = [] }) => untriedJobs);
  return members.flatMap(({ name, protection }): Finding[] => {
    const isOffline = isOfflineNode(members, name);
    const guests = untried.filter(({ target, isThin }) => target === name && (isOffline || !isThin));
    const isExposed = protection?.isNeeded && !protection.isRunning;
    if (guests.length === 0 || !(isOffline || isExposed)) return [];
    return [
      {
        id: "rollback-ahead",
        level: "danger",
        members: [],
        guests: guests.map(({ guest }) => guest),
        dependsOn: [name],
        what: `${name} may have changes to ${formatVmids(guests)} that were never replicated`,
        why: guests.every(({ isThin }) => isThin)
          ? `If HA or an administrator moved a guest away from ${name}, it cannot start until its disks are made from the replica on LVM-thin, which a failover does.`
          : `If HA or an administrator moved a guest away from ${name}, the next replication run erases those changes, ` +
            "unless tailmox-protect.service is running there. " +
            `${isOffline ? "That cannot be checked while the node is offline." : "It is not running."}`,
        fix: `${isOffline ? `before you power on ${name}, run` : "run this now"} on another node: tailmox failover ${name}`,
      },
    ];
  });
}

function ranTwice({ members }: InspectedCluster): Finding[] {
  const twice = failoversOf(members)
    .filter(isOfOutage)
    .filter((one) => one.ranTwice && one.stage !== "inspected");
  return twice.map((one) => {
    const { guest, fromNode } = one;
    const { home, runs } = instanceOf(members, guest);
    const state = runs === undefined ? "is the one that counts" : runs ? "keeps running" : "is off as well";
    const other = home === undefined || home === fromNode ? "" : `; the one on ${home} ${state}`;
    return {
      ...{ id: "ran-twice", level: "danger", guest, members: [fromNode] },
      what: `guest ${guest} ran on two nodes at once, and tailmox stopped the instance on ${fromNode}${other}`,
      ...aboutStoppedData(one, `tailmox failover --unreplicated ${firstName([one], members)}`),
    };
  });
}

function aboutStoppedData(failover: FailoverRecord, command: string): Pick<Finding, "why" | "fix"> {
  const { fromNode, savedDisks } = failover;
  const lacks = "The guest does not have what the stopped instance wrote.";
  if (isOpen(failover)) {
    return {
      why: `${lacks} That data is still on ${fromNode}, and has yet to be saved.`,
      fix: `when tailmox failover lists the changes as saved, inspect them: ${command}`,
    };
  }
  const places = [
    ...savedDisks.map(({ dataset, node }) => `${shownName(dataset)} on ${node}`),
    ...oldDisksOf(failover).map((volid) => `${volid} on ${fromNode}`),
  ];
  if (places.length > 0)
    return { why: `${lacks} That data is in ${places.join(", ")}.`, fix: `inspect it: ${command}` };
  return {
    why:
      `tailmox has saved no changes from replicated disks. Any other local disk of the stopped instance is still on ${fromNode}. ` +
      "A disk on shared storage may be damaged, because both instances could write to it.",
    fix: `check the guest's file systems if it uses shared storage. Then dismiss this: ${command} --delete`,
  };
}

function openFailovers({ members }: InspectedCluster): Finding[] {
  // The finding "guest-stray" says what to do about an instance that is left running.
  const isSpared = ({ obstacle, fromNode, guest }: Failover) =>
    (obstacle?.kind === "router runs" || obstacle?.kind === "instance runs") &&
    members.some(
      ({ name, guestProcesses }) =>
        name === fromNode && guestProcesses?.some(({ id, owner }) => id === guest && owner !== fromNode),
    );
  // The guest continues from that node's data, so there is nothing to save.
  const isUndone = ({ guest, fromNode, failedBack }: Failover) =>
    failedBack && instanceOf(members, guest).home === fromNode && isOfflineNode(members, fromNode);
  const byHost = Map.groupBy(
    failoversOf(members)
      .filter(isOpen)
      .filter((one) => !isSpared(one) && !isUndone(one)),
    ({ fromNode }) => fromNode,
  );
  return [...byHost].map(([fromNode, open]) => {
    const about = {
      members: [],
      guests: open.map(({ guest }) => guest),
      dependsOn: [fromNode],
      why: `Replication to ${fromNode} is disabled until the changes are saved. Do not enable it yourself: it would overwrite them.`,
    };
    const writes = `the unreplicated changes of ${formatVmids(open)} on ${fromNode}`;
    const owner = members.find(({ name }) => name === open[0]?.serviceNode);
    const stalled = { ...about, id: "takeover-stalled", level: "danger" } as const;
    if (
      !owner ||
      isOfflineNode(members, owner.name) ||
      (owner.hasFailoverService === false && !isStarting(owner))
    )
      return {
        ...stalled,
        what: `no node is set up to save ${writes}`,
        fix: `on a node other than ${fromNode}: tailmox failover ${fromNode}`,
      };
    const failed = open.find(({ obstacle }) => obstacle && obstacle.kind !== "instance runs");
    if (failed?.obstacle) {
      const isSaved = failed.stage === "saved";
      const state = isSaved ? "are saved, but its disks there cannot become a replica" : "cannot be saved";
      const what = `the unreplicated changes of guest ${failed.guest} on ${fromNode} ${state}: ${describeObstacle(failed.obstacle)}`;
      return {
        ...stalled,
        what,
        ...(isSaved && {
          why: `Replication to ${fromNode} is disabled until they can. Do not enable it yourself.`,
        }),
        fix:
          spaceAdvice(failed) ??
          "correct the cause; tailmox retries every minute. For a pool that has failed, see: tailmox help failures",
      };
    }
    const waits = { ...about, id: "takeover", level: "advice" } as const;
    const awaited = open
      .map(({ guest }) => instanceOf(members, guest).home)
      .find((home) => home && isOfflineNode(members, home));
    if (awaited && !isOfflineNode(members, fromNode))
      return {
        ...waits,
        what: `${writes} will be saved when ${awaited} returns`,
        fix: `bring ${awaited} back online when you can. To start its guests elsewhere instead: tailmox failover ${awaited}`,
      };
    return isOfflineNode(members, fromNode)
      ? {
          ...waits,
          what: `${writes} will be saved when that node returns`,
          fix:
            `bring ${fromNode} back online when you can; see tailmox help failover. ` +
            `Only if it will never return, remove it permanently, which gives up these changes: tailmox remove ${fromNode}`,
        }
      : {
          ...waits,
          what: `${writes} are being saved`,
          fix: "wait, and do not migrate these guests until the changes are saved",
        };
  });
}

function savedData({ members }: InspectedCluster): Finding[] {
  const byStage = Map.groupBy(
    failoversOf(members).filter(
      (one) =>
        !isOpen(one) && !isRestorePoint(one) && (hasSavedData(one) || !isOfOutage(one) || !one.ranTwice),
    ),
    ({ stage }) => stage,
  );
  return [...byStage].map(([stage, saved]) => ({
    id: stage === "closed" ? "kept" : "kept-shown",
    // Saved data counts as a danger until somebody has inspected it.
    level: stage === "closed" ? "danger" : "advice",
    members: [],
    what: describeSavedData(saved),
    why:
      (saved.some(({ cause }) => cause === "undo")
        ? "The guest continues from other data, so it does not have this."
        : "This data was never replicated to the guest's current node, so the guest does not have it.") +
      costSentence(formatMeasured(saved, members)),
    fix:
      `${stage === "closed" ? "inspect it" : "when you have copied what you need, delete it permanently"}: ` +
      `tailmox failover --unreplicated ${firstName(saved, members)}${stage === "closed" ? "" : " --delete"}`,
  }));
}

function costSentence(space: string | undefined): string {
  return space === undefined ? "" : ` It takes ${space}, and more as the guest changes.`;
}

/** The owner has caused these, so they raise no alert. They only take space. */
function restorePoints({ members }: InspectedCluster): Finding[] {
  const saved = failoversOf(members).filter(
    (one) => isRestorePoint(one) && one.cause !== "differed" && hasSavedData(one),
  );
  return [...Map.groupBy(saved, ({ cause }) => cause === "deleted")].flatMap(
    ([isDeleted, own]): Finding[] => {
      const savedDisks = own.flatMap((one) => one.savedDisks);
      const guests = [...new Set(own.map(({ guest }) => guest))];
      const nodes = [...new Set(savedDisks.map(({ node }) => node))].sort();
      const space = formatMeasured(own, members) ?? `space on ${nodes.join(", ")}`;
      const fix = `tailmox restore ${guests.length === 1 ? guests[0] : "VMID"} --list`;
      const causes = [...new Set(own.map(({ cause }) => (cause === "migration" ? cause : "restore")))].join(
        " or ",
      );
      const about = { level: "advice", members: [], fix } as const;
      return [
        isDeleted
          ? {
              ...{ ...about, id: "kept-deleted" },
              what: `the disks of the deleted ${formatGuests(guests)} take ${space}`,
              why: "tailmox keeps the replicas of a deleted guest, so that you can bring it back.",
            }
          : {
              ...{ ...about, id: "kept-before-restore" },
              what: `the state of ${formatGuests(guests)} from before a ${causes} takes ${space}`,
              why: "tailmox keeps that state, in case you need its data again.",
            },
      ];
    },
  );
}

/** Only the owner can tell which copy is right, so this stays until one is chosen. */
function differingReplicas({ members }: InspectedCluster): Finding[] {
  const saved = failoversOf(members).filter((one) => one.cause === "differed" && hasSavedData(one));
  return saved.map((one) => {
    const { guest, fromNode, stage } = one;
    const restore = `tailmox restore ${guest} ${pointNameOf(one)}`;
    return {
      ...{ id: "copies-differ", level: stage === "closed" ? "danger" : "advice", guest, members: [] },
      what: `guest ${guest} and its replica on ${fromNode} had different data, and both copies are kept`,
      why:
        "A disk or the memory of either node may be failing, so tailmox cannot know which copy is right. " +
        `Replication continues with the guest's own data. The copy from ${fromNode} is kept as ${pointNameOf(one)}, and takes more space as the guest changes.`,
      fix:
        `compare the files of both: ${restore} --mount; tailmox restore ${guest} replica --mount. ` +
        `To go back to the copy from ${fromNode}, which saves the present state: ${restore}. ` +
        `To discard it permanently: ${restore} --delete --accept-risk whole-disk`,
    };
  });
}

function firstName([first]: readonly FailoverRecord[], members: readonly InspectedNode[]): string {
  return first ? shortName(first, failoversOf(members)) : "";
}

function isOfflineNode(members: readonly InspectedNode[], name: string): boolean {
  const present = members.find(({ here }) => here)?.quorum?.presentIds;
  return members.some((member) => member.name === name && present?.includes(member.id) === false);
}

function formatVmids(some: readonly { readonly guest: string }[]): string {
  return formatGuests(some.map(({ guest }) => guest));
}
