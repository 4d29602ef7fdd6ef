/** Moves the disks that keep a guest from having a replica, or from booting at the other site as it does at home. */

import { findHindrance } from "../../activity/read.ts";
import { refuseFor } from "../../activity/rules.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { listed, size } from "../../format.ts";
import type { Step } from "../../host/step.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { allVolumesOf, isReplicated, isSet, sizeOf } from "../../pve/guests/config.ts";
import { type GuestSetup, readSetup, readSetups } from "../../pve/guests/guest.ts";
import { moveVolume } from "../../pve/guests/guests.ts";
import { snapshotsOf } from "../../pve/guests/storage-on-node.ts";
import { movesOnlyWhileOff } from "../../replica-plan/move-advice.ts";
import { blockingDisks, leftOutDisks, planReplica } from "../../replica-plan/plan.ts";
import type { ReplicaPlan, UnreplicatedDisk } from "../../replica-plan/types.ts";
import { roomOf } from "../../storage/probed-space.ts";
import { ROOM_PROBES, readNodeFacts } from "../node-facts.ts";

export interface Move {
  readonly plan: ReplicaPlan;
  readonly disks: readonly (UnreplicatedDisk & { readonly to: Section })[];
  /** It moves only an EFI disk, and interrupts nothing, so it is selected by default. */
  readonly isMinor: boolean;
}

/**
 * Returns the move that the plan allows, if it loses nothing. A data disk is never offered, because the owner has chosen
 * its place. With `unmeasured`, it also returns one that may turn out not to fit.
 */
export function moveOf(plan: ReplicaPlan, unmeasured?: "unmeasured"): Move | undefined {
  const { guest } = plan;
  const movable = (disk: UnreplicatedDisk) => {
    const { volume, use, remedy } = disk;
    const isOffered =
      (use === "system" || use === "firmware") &&
      isReplicated(volume) &&
      // Snapshots cannot move, and HA would take a shutdown for the owner's wish.
      snapshotsOf(guest, volume.volid).length === 0 &&
      !(guest.ha !== undefined && movesOnlyWhileOff(guest, volume));
    return isOffered && remedy.code === "move" && (remedy.isMeasured || unmeasured)
      ? [{ ...disk, to: remedy.storage }]
      : [];
  };
  const blocking = blockingDisks(plan);
  if (isSet(guest, "template") || blocking.some((disk) => movable(disk).length === 0)) return undefined;
  const disks = [...new Set([...blocking, ...leftOutDisks(plan)])].flatMap(movable);
  const isMinor = disks.every(({ use, volume }) => use === "firmware" && !movesOnlyWhileOff(guest, volume));
  return disks.length > 0 ? { plan, disks, isMinor } : undefined;
}

/** Such as "move efidisk0 (541 kB) of guest 100 from local to local-lvm". */
export function moveTitle({ plan, disks }: Move): string {
  const names = disks.map(({ volume }) => `${volume.slot} (${size(sizeOf(volume))})`);
  const [from, to] = [disks.map(({ volume }) => volume.storageId ?? ""), disks.map((disk) => disk.to.id)];
  return `move ${listed(names)} of ${plan.guest.title} from ${listed(new Set(from))} to ${listed(new Set(to))}`;
}

/** What the guest notices of it. */
export function moveNotice({ plan: { guest }, disks, isMinor }: Move): string {
  if (needsShutdown(guest, disks)) return "If it runs, it is shut down for the copy, and then started again.";
  return isMinor ? "It keeps running." : "It keeps running, but its disk is slower during the copy.";
}

function needsShutdown(guest: GuestSetup, disks: Move["disks"]): boolean {
  return disks.some(({ volume }) => movesOnlyWhileOff(guest, volume));
}

const SHUTDOWN_S = 180;

export function moveStep(cluster: Cluster, agreed: Move): Step {
  const { id } = agreed.plan.guest;
  return {
    name: `disks of guest ${id}`,
    title: moveTitle(agreed),
    why: `Both sites have room for it. ${moveNotice(agreed)}`,
    usually: agreed.isMinor ? "usually 5 s" : "usually 1 min for each 5 GB",
    async do(_, onProgress) {
      const { plan, disks } = await checkAgain(cluster, agreed);
      const { guest } = plan;
      const home = await cluster.node(guest.home);
      const isStopped = needsShutdown(guest, disks) && (await cluster.guests.isRunning(home, guest));
      if (isStopped) {
        onProgress("shutting it down");
        await cluster.guests.shutdown(home, guest, { timeoutS: SHUTDOWN_S });
      }
      try {
        for (const { volume, to } of disks) {
          onProgress(`copying ${volume.slot}`);
          await moveVolume(home, guest, volume, to.id);
        }
      } finally {
        // Proxmox changes the configuration only after a complete copy, so the guest can start after a failure too.
        if (isStopped) await cluster.guests.start(home, guest);
      }
      const now = allVolumesOf(await readSetup(await cluster.config(), id));
      const left = disks.filter(({ volume }) => now.some(({ volid }) => volid === volume.volid));
      return left.length === 0
        ? "moved"
        : { warning: `the guest still names ${listed(left.map(({ volume }) => volume.volid))}` };
    },
  };
}

/** An earlier move of the same plan may have taken the room, and the question may have been open for long. */
async function checkAgain(cluster: Cluster, agreed: Move): Promise<Move> {
  const { target, guest: former } = agreed.plan;
  const config = await cluster.config();
  const guest = await readSetup(config, former.id);
  const what = `no disk of ${guest.title} was moved`;
  refuseFor(await findHindrance(config, "migrate", guest), "E_COPY_GUEST", what);
  const nodes = await Promise.all(
    [guest.home, target].map(async (name) => readNodeFacts(await cluster.node(name), [], ROOM_PROBES)),
  );
  const move = moveOf(planReplica(guest, { ...config, room: roomOf(config.storages, nodes) }, target));
  if (!move || moveTitle(move) !== moveTitle(agreed)) {
    throw new UserError("E_COPY_STORAGE", what, {
      likely: "there is no longer room for it, or the guest has changed since the plan",
      fix: "to see what is possible now: tailmox replicate",
    });
  }
  const volids = move.disks.map(({ volume }) => volume.volid);
  const other = (await readSetups(config, config.homes.keys())).find(
    (one) => one.id !== guest.id && allVolumesOf(one).some(({ volid }) => volids.includes(volid)),
  );
  if (!other) return move;
  throw new UserError("E_COPY_STORAGE", what, {
    likely: `${other.title} uses the same volume, which the move would delete`,
    fix: `remove the volume from ${other.title} first`,
  });
}
