import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { isSet } from "../../pve/guests/config.ts";
import { type GuestSetup, isMeantToRun } from "../../pve/guests/guest.ts";
import type { Finding } from "../finding.ts";
import { instanceOf } from "./instances.ts";

/** These findings know why a guest is off, or why it must not simply be started. */
const EXPLANATIONS = [
  "guest-diskless",
  "guest-left-off",
  "guest-locked",
  "guest-stranded",
  "guest-stray",
  "move-unfinished",
  "undo-unfinished",
  "split",
];

/** These findings explain only the guests of the nodes that they name. */
const NODE_EXPLANATIONS = ["disks-lost", "upgrade-unfinished"];

/**
 * Finds the guests that should run, and that Proxmox itself has left off: it starts them only once per boot, and not
 * while they are locked. This is only advice, because the owner may have shut them down.
 */
export function stoppedGuestFindings(
  { members }: InspectedCluster,
  guests: readonly GuestSetup[],
  others: readonly Finding[],
): Finding[] {
  // Without quorum, this node may not know that a guest has moved.
  if (!members.find(({ here }) => here)?.quorum?.quorate) return [];
  return guests.flatMap((guest): Finding[] => {
    const { id, home, title, ha } = guest;
    const node = members.find(({ name }) => name === home);
    if (!node?.quorum?.quorate || isStarting(node) || instanceOf(members, id).runs !== false) return [];
    if (!isMeantToRun(guest) || isSet(guest, "template")) return [];
    if (others.some((one) => NODE_EXPLANATIONS.includes(one.id) && one.members.includes(home))) return [];
    if (others.some((one) => (one.guest ?? id) === id && EXPLANATIONS.includes(one.id))) return [];
    return [
      {
        ...{ id: "guest-off", level: "advice", guest: id, members: [home] },
        what: `${title} is off, although ${ha === undefined ? 'it has "Start at boot" set' : "HA should keep it running"}`,
        why: "Unless you have shut it down, it has crashed, failed to start, or missed its start after an outage.",
        fix: adviceFor(guest),
      },
    ];
  });
}

function adviceFor({ id, tool, home, ha, settings }: GuestSetup): string {
  if (ha !== undefined) return "see what HA reports about it: ha-manager status";
  const lock = settings.get("lock");
  // The start of a hibernated VM needs its lock.
  return lock === undefined || lock === "suspended"
    ? `if it should run, on ${home}: ${tool} start ${id}`
    : `it has the lock "${lock}". If that task has ended, on ${home}: ${tool} unlock ${id}; ${tool} start ${id}`;
}
