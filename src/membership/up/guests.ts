import { throwAll, UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { startupOf } from "../../pve/guests/config.ts";
import { lowestVmid, NO_VMID_LEFT, type VmidRules } from "../../pve/guests/vmids.ts";
import type { Restart } from "../../state/records/before-join.ts";
import { type ArchiveSurvey, surveyArchives } from "../import/archives.ts";
import {
  allVolumes,
  type GuestFacts,
  type LocalGuest,
  placeOf,
  readGuestFacts,
} from "../import/guest-facts.ts";
import { planMerge } from "../import/import.ts";
import type { Merge } from "../import/merge.ts";
import { clashError, importObstacles, labelOf, shutdownCommands } from "../import/obstacles.ts";
import type { Renumbering } from "../import/renumber.ts";
import {
  affectedBy,
  attachAdvice,
  type DiskObstacle,
  diskObstacles,
  moveCommand,
} from "../import/renumber-obstacles.ts";
import { contactOf, otherShells } from "./peers.ts";
import { noShell } from "./refusal-messages.ts";
import type { Decision } from "./rules.ts";
import { isAttended, type KnownPeer, type UpContext } from "./types.ts";

/** What a joining host imports into the cluster. */
interface ImportPlan {
  readonly merge: Merge;
  readonly archives: ArchiveSurvey;
  readonly renumberings: readonly Renumbering[];
  /** The running guests that are shut down for the renumbering. */
  readonly restarts: readonly Restart[];
  readonly warnings: readonly string[];
  /** Describes what earlier joins have left in other clusters. */
  readonly owed: readonly string[];
}

/**
 * Plans the import of this host's guests and settings. Throws E_GUESTS with everything that prevents the join. Without
 * --renumber, that includes what a run with it would be refused for.
 */
export async function planGuests(
  { host, own, options, ui }: UpContext,
  { cluster, through }: Extract<Decision, { kind: "join" }>,
  known: readonly KnownPeer[],
): Promise<ImportPlan> {
  const { shell } = contactOf(through, known).contact;
  if (!shell) throw noShell(through);
  const node = own.node.name;
  const others = otherShells(shell, known);
  const members = cluster.members.flatMap(({ name }) => (name === node ? [] : name));
  const archives = await surveyArchives(host, shell, node, members);
  const { merge, clashes, numbers, backedUp, rules, owed } = await planMerge(host, shell, {
    node,
    cluster,
    others,
    archives,
  });
  const needed = (own.needed ?? []).map(({ guest }) => guest.id);
  const [facts, obstacles] = await Promise.all([
    clashes.length === 0 ? NO_GUESTS : readGuestFacts(host, node),
    importObstacles(host, node, merge, needed),
  ]);
  const guests = clashes.flatMap(({ id }) => facts.guests.filter((guest) => guest.id === id));
  const isOffered = isAttended({ options, ui });
  const active = [...new Set(guests.flatMap((guest) => affectedBy(facts, guest)))].filter(
    (one) => one.isActive,
  );
  const stoppable = active.filter(({ id }) => !needed.includes(id));
  const errors = [
    ...active.filter((one) => !stoppable.includes(one)).map(neededError),
    isOffered || options.restartGuests ? undefined : activeError(stoppable, guests),
    diskError(facts, guests, numbers),
    ...obstacles,
  ];
  throwAll([
    isOffered || options.renumber ? undefined : clashError(clashes, cluster.name, errors.some(Boolean)),
    ...errors,
  ]);
  const renumberings = assignFreeVmids(facts, guests, new Set([...numbers, ...backedUp]), rules);
  const newVmid = (id: string) => renumberings.find(({ from }) => `${from}` === id)?.to;
  return {
    merge: { ...merge, holds: [...merge.holds, ...strayVolumes(facts, guests)] },
    archives,
    renumberings,
    restarts: stoppable
      .toSorted((a, b) => startupOf(a).order - startupOf(b).order || Number(a.id) - Number(b.id))
      .map(({ id, tool }) => ({ id, tool, to: newVmid(id) })),
    warnings: stoppable.map(
      (guest) =>
        `!! Guest ${labelOf(guest)} is shut down, and starts again as guest ${newVmid(guest.id) ?? guest.id}.`,
    ),
    owed,
  };
}

const NO_GUESTS: GuestFacts = { guests: [], storages: [], stored: new Map() };

/** Assigns the lowest VMIDs that are free and allowed. A volume that is named after one would become that guest's. */
function assignFreeVmids(
  facts: GuestFacts,
  guests: readonly LocalGuest[],
  numbers: ReadonlySet<string>,
  rules: VmidRules,
): Renumbering[] {
  const ids = [...numbers, ...facts.guests.map(({ id }) => id)].map(Number);
  const used = new Set([...ids, ...allVolumes(facts).map(({ owner }) => owner)]);
  return guests.map(({ id, tool }) => {
    const to = lowestVmid(rules, (one) => used.has(one));
    if (to === undefined)
      throw new UserError("E_GUESTS", `the cluster has no free VMID for guest ${id}`, NO_VMID_LEFT);
    used.add(to);
    return { tool, from: Number(id), to };
  });
}

/** tailmox does not restart it itself, because a power failure during the renumbering would leave it locked. */
function neededError(guest: LocalGuest): UserError {
  return new UserError(
    "E_GUESTS",
    `guest ${labelOf(guest)} would have to stop for renumbering, but this host needs it`,
    {
      likely:
        "it is the router, DNS or control server. Do not shut it down remotely: you could lose access to this host, and the join needs it",
      fix: "create the cluster on this host instead, or restore that guest under a free VMID while you are on site; see tailmox help existing-guests",
    },
  );
}

function activeError(active: readonly LocalGuest[], guests: readonly LocalGuest[]): UserError | undefined {
  if (active.length === 0) return undefined;
  const reason = (guest: LocalGuest) =>
    guests.includes(guest) ? "it gets a new VMID" : "it uses a disk of a guest that gets a new VMID";
  return new UserError("E_GUESTS", `${counted(active.length, "guest")} must be stopped for renumbering`, {
    likely: active.map((guest) => `${labelOf(guest)}: ${reason(guest)}`).join("\n"),
    fix: `add --restart-guests to ${advised("up")}, or run:\n${shutdownCommands(active)}`,
  });
}

function diskError(
  facts: GuestFacts,
  guests: readonly LocalGuest[],
  numbers: ReadonlySet<string>,
): UserError | undefined {
  const found = guests.flatMap((guest) =>
    [...diskObstacles(facts, guest), ...foreignDisks(facts, guest, numbers)].map((one) => ({
      guest,
      ...one,
    })),
  );
  if (found.length === 0) return undefined;
  return new UserError("E_GUESTS", "not every guest with a conflicting VMID can be renumbered", {
    likely: found.map(({ guest, why }) => `${labelOf(guest)}: ${why}`).join("\n"),
    fix: [
      ...new Set(found.map(({ guest, fix }) => `${guest.id}: ${fix}`)),
      "Or back up the guest, verify the backup, remove the guest (which deletes its disks), and restore it after the join.",
    ].join("\n"),
  });
}

/** A disk with the VMID of one of the cluster's guests would be deleted with it (docs/dev/facts/proxmox.md#another-number). */
function foreignDisks(facts: GuestFacts, guest: LocalGuest, numbers: ReadonlySet<string>): DiskObstacle[] {
  return guest.volumes
    .filter(({ owner }) => numbers.has(`${owner}`) && !facts.guests.some(({ id }) => id === `${owner}`))
    .map((volume) => ({
      why: `its disk ${volume.id} is named after another guest's VMID, which the cluster uses`,
      fix: `move it, which gives it this guest's VMID: ${moveCommand(guest, volume)}`,
    }));
}

/** Volumes that no configuration names are not renamed, because the storage may be shared with the cluster. */
function strayVolumes(facts: GuestFacts, guests: readonly LocalGuest[]): string[] {
  const named = new Set(facts.guests.flatMap(({ volumes }) => volumes.map(placeOf)));
  const strays = allVolumes(facts).filter((volume) => !named.has(placeOf(volume)));
  return guests.flatMap((guest) => {
    const { id } = guest;
    const ids = strays.flatMap((volume) => (volume.owner === Number(id) ? volume.id : []));
    if (ids.length === 0) return [];
    return [
      `the cluster's guest ${id} owns ${ids.join(", ")}, which no guest of this host uses, and deleting that guest ` +
        `can delete the data (if it belongs to this host's guest instead, first ${attachAdvice(guest, ids)})`,
    ];
  });
}
