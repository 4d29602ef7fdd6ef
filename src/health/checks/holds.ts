import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { freeUpAdvice } from "../../cluster/storages/space.ts";
import { formatGuests } from "../../format.ts";
import { restartHoldService } from "../../holds/install.ts";
import { holdServicePart } from "../../parts/holds.ts";
import { partTitle, requestPart } from "../../parts/steps.ts";
import { COMPARE_UNIT, PROTECT_UNIT } from "../../state/records/hold-units.ts";
import type { Check, Finding } from "../finding.ts";

/** Checks that each node would keep its unreplicated data, and reports what its holds are waiting for. */
export const holdChecks: readonly Check[] = [
  unprotected,
  stoppedGiveWay,
  failedHolds,
  remainingHolds,
  strandedGuests,
  missingCopies,
  discardedChanges,
  setAsideChanges,
];

/** A mask is a finding of its own, which has no repair. */
function unprotected({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ protection }) => protection?.isNeeded && !protection.isRunning)
    .filter(({ units }) => units.get("tailmox-protect") !== "masked")
    .map(({ name }) => ({
      id: "unprotected",
      level: "danger",
      members: [name],
      what: `${name} takes part in replication, but ${PROTECT_UNIT} is not running there`,
      why:
        "If HA or an administrator moves a guest to another node, " +
        `the next replication run erases the changes that exist only on ${name}.`,
      fix: "tailmox doctor --fix",
      repair: reinstall(name),
    }));
}

function stoppedGiveWay({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ protection }) => protection?.isRunning && protection.isGiveWayStopped)
    .map(({ name }) => ({
      id: "give-way-stopped",
      level: "danger",
      members: [name],
      what: `the script give-way.pl is not running in ${PROTECT_UNIT} on ${name}`,
      why: "A ZFS hold or saved data can make Proxmox fail to delete or restore a guest there, and a failed restore deletes a container.",
      fix: `tailmox doctor --fix. If it stops again, on ${name}: journalctl -u ${PROTECT_UNIT}`,
      repair: {
        title: `restart ${PROTECT_UNIT} on ${name}`,
        usually: "usually 3 s",
        keepsHaArmed: true,
        do: (shellOf) =>
          restartHoldService(shellOf(name)).then(() => requestPart(holdServicePart, shellOf(name))),
      },
    }));
}

function reinstall(name: string): NonNullable<Finding["repair"]> {
  return {
    title: partTitle(holdServicePart, name),
    usually: "usually 3 s",
    do: (shellOf) => requestPart(holdServicePart, shellOf(name)),
  };
}

function missingCopies({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ protection }) => protection?.isRunning && protection.copyErrors !== "")
    .map(({ name, protection }) => ({
      id: "changes-unprotected",
      level: "danger",
      members: [name],
      what: `${name} cannot keep a copy of /etc/pve: ${protection?.copyErrors}`,
      why: `If the other side's /etc/pve wins after a split, the changes that were made on ${name} meanwhile are lost.`,
      fix: `on ${name}, check df /var/lib/tailmox /run; the copy is retried every 2 s`,
    }));
}

function discardedChanges({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ protection }) => protection?.notPutBack)
    .map(({ name, protection }) => ({
      id: "changes-discarded",
      level: "broken",
      members: [name],
      what: `the changes that ${name} made to /etc/pve during a split could not be put back: ${protection?.notPutBack}`,
      why: `They are safe on ${name}. Until they are back, a guest that was failed over may run twice, and tailmox stops neither instance.`,
      fix: `correct the cause; tailmox retries every minute. For details, on ${name}: journalctl -u ${COMPARE_UNIT}`,
    }));
}

function setAsideChanges({ members }: InspectedCluster): Finding[] {
  const names = members.flatMap(({ name, protection }) => (protection?.setAside ? name : []));
  if (names.length === 0) return [];
  const guests = [...new Set(members.flatMap(({ protection }) => protection?.setAside?.guests ?? []))];
  return [
    {
      id: "changes-set-aside",
      level: "danger",
      members: names,
      what: `/etc/pve has lost changes that were made on ${names.join(" and ")} while other nodes were missing`,
      why:
        "Another database has replaced it, after a split brain or a restore. tailmox has a copy, and applies it only if you confirm that." +
        (guests.length > 0
          ? ` The changes created or moved ${formatGuests(guests)}. Until you decide, such a guest may be unlisted or run twice, and its replication may fail.`
          : ""),
      fix: "see the changes, and confirm them if you want them: tailmox recover --put-back. Or keep /etc/pve as it is: tailmox recover --dismiss changes",
    },
  ];
}

function failedHolds({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, protection }): Finding[] => {
    if (!protection?.holdErrors) return [];
    return [
      {
        id: "hold-failed",
        level: "danger",
        members: [name],
        what: `${name} could not protect its replicated volumes with a snapshot: ${protection.holdErrors}`,
        why: "If a guest has moved to another node, replication can erase the changes that exist only on this node.",
        fix: `${freeUpAdvice(name)}. The snapshot is retried every 10 s`,
      },
    ];
  });
}

function remainingHolds({ members }: InspectedCluster): Finding[] {
  return members.flatMap((member): Finding[] => {
    const { name, protection } = member;
    if (!protection) return [];
    const stalled = {
      id: "hold-stalled",
      level: "danger",
      members: [name],
      why: `Replication to ${name} fails while the hold remains, so that it cannot overwrite data that exists only there.`,
      fix: `correct the cause; tailmox retries every minute. For details, on ${name}: journalctl -u ${COMPARE_UNIT}`,
    } as const;
    if (protection.isComparisonBroken)
      return [{ ...stalled, what: `${COMPARE_UNIT} fails on ${name}, so its ZFS holds are not released` }];
    if (isStarting(member)) return [];
    const open = protection.held.filter(
      ({ state, awaitsOwner, wayBack }) => state !== "saving" && !awaitsOwner && !wayBack,
    );
    return [...Map.groupBy(open, ({ reason }) => reason)].map(([reason, held]): Finding => {
      const what = `${name} has a hold on the volumes of ${formatGuests(held.map(({ guest }) => guest))}: ${reason}`;
      const guests = held.map(({ guest }) => guest);
      if (held.some(({ state }) => state === "failed")) return { ...stalled, guests, what };
      return {
        id: "hold-waiting",
        level: "advice",
        members: [name],
        guests,
        // The comparison needs the node that owns the guest.
        dependsOn: [...new Set(guests.flatMap((guest) => member.owners?.get(guest) ?? []))],
        what,
        why: "The hold protects changes that may exist only there. On the guest's own node, it gives way when Proxmox frees a disk or rolls it back.",
        fix: "correct any other finding about these guests, and wait until the hold is released automatically; see tailmox help zfs",
      };
    });
  });
}

/** `doctor` also compares the disks itself (../diskless-guests.ts), but not for the monitor, and not on every node. */
export function strandedGuests({ members }: Pick<InspectedCluster, "members">): Finding[] {
  const holds = members.flatMap(({ name, owners, protection }) =>
    (protection?.held ?? []).flatMap(({ guest, wayBack }) => {
      const home = owners?.get(guest);
      return wayBack && home && home !== name ? { guest, home, wayBack } : [];
    }),
  );
  return [...Map.groupBy(holds, ({ guest }) => guest).values()].flatMap(([first, another]): Finding[] => {
    if (!first) return [];
    const { guest, home, wayBack } = first;
    // A node that has only a replica reports the same, and one that has not answered may have newer disks.
    const isOnlyWay = !another && members.every(({ isRead }) => isRead);
    return [
      {
        id: "guest-stranded",
        level: "danger",
        guest,
        members: [home],
        what: `guest ${guest} can neither start nor be replicated, because ${home} has none of its disks`,
        why: "The configuration was probably moved by HA or by hand, or /etc/pve was restored to an earlier state.",
        fix: isOnlyWay ? wayBack : 'see "If HA chose a node without a replica" in tailmox help failback',
      },
    ];
  });
}
