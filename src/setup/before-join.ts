/** Says in the plan of a join which guests can get a replica, as far as the storages and kernels of the two sides decide that. */

import { reasonOf, UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import type { Host } from "../host/host.ts";
import { detail, type Loss } from "../host/plan.ts";
import { sourcesOf } from "../placement/directories.ts";
import { moveOf } from "../placement/remedies/move.ts";
import { withSetting } from "../pve/files/section-file.ts";
import { isThinStorage } from "../pve/files/thin-storages.ts";
import { guestTitle } from "../pve/guests/config.ts";
import { type GuestSetup, readSetups } from "../pve/guests/guest.ts";
import { isConfiguredFor } from "../pve/guests/storage.ts";
import { readNodeName } from "../pve/node.ts";
import { type ClusterConfig, readClusterConfig } from "../pve/nodes.ts";
import type { ClusterStatus } from "../pve/types.ts";
import { blockingDisks, leftOutDisks, planReplica, stepOf } from "../replica-plan/plan.ts";
import type { ReplicaPlan } from "../replica-plan/types.ts";
import { describeObstacles, formatLeftOut, MAY_HANG } from "../replica-plan/wording.ts";
import { thinObstacles } from "../storage-tools/lvm/support.ts";

interface Side extends Pick<ClusterConfig, "storages" | "homes" | "jobs"> {
  readonly nodes: readonly string[];
  readonly guests: readonly GuestSetup[];
  readonly renumberings?: Joining["renumberings"];
}

interface Joining {
  readonly member: Host;
  readonly node: string;
  readonly cluster: Pick<ClusterStatus, "members">;
  readonly renumberings?: readonly { from: number; to: number }[] | undefined;
}

export async function protectionAfterJoin(
  host: Host,
  { member, node, cluster, renumberings }: Joining,
): Promise<Loss[]> {
  try {
    const own = { ...underName(await readSide(host), await readNodeName(host), node), renumberings };
    const theirs = { ...(await readSide(member)), nodes: cluster.members.map(({ name }) => name) };
    const hasThin = [own, theirs].every(({ storages }) => storages.some(isThinStorage));
    const [ownKernel, theirKernel] = hasThin ? await Promise.all([host, member].map(thinObstacles)) : [];
    const kernel = ownKernel?.[0] ?? theirKernel?.[0];
    // The guests of a larger cluster do not depend on this host.
    const first = theirs.nodes.length === 1 ? describe(theirs, own, kernel?.what) : [];
    // This host has just had its own offer (kernel.ts), and the other gets one only while it is alone.
    const update = (theirKernel ?? []).map(({ fix, comesWithUpdates }) =>
      theirs.nodes.length === 1 && comesWithUpdates
        ? `!! Update ${theirs.nodes.join()} before this join, because replication on LVM-thin needs a newer kernel there. Answer no, and run tailmox setup there, which offers the update.`
        : `!! Replication on LVM-thin needs a newer kernel on ${member.name}. Fix: ${fix}.`,
    );
    return [...first, ...describe(own, theirs, kernel?.what), ...update];
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    return [`!! It is not known which guests can be replicated: ${reasonOf(error)}`];
  }
}

async function readSide(host: Host): Promise<Omit<Side, "nodes">> {
  const config = await readClusterConfig(host);
  return { ...config, guests: await readSetups(config, config.homes.keys()) };
}

/** The joining host may still have the name that it is about to give up. */
function underName({ storages, guests }: Omit<Side, "nodes">, present: string, node: string): Side {
  return {
    nodes: [node],
    storages: storages
      .filter((one) => isConfiguredFor(one, present) || isConfiguredFor(one, node))
      .map((one) => withSetting(one, "nodes", node)),
    guests: guests.map((guest) => ({ ...guest, home: node })),
    homes: new Map(guests.map(({ id }) => [id, node])),
    jobs: [],
  };
}

function describe(from: Side, to: Side, whyNoThin: string | undefined): Loss[] {
  const facts = { ...from, targetStorages: to.storages };
  const plans = from.guests.flatMap((guest) => {
    const all = to.nodes.map((target) => planReplica(guest, facts, target));
    const withStep = (step: ReturnType<typeof stepOf>) => all.find((plan) => stepOf(plan) === step);
    return withStep("replica") ?? withStep("partial-replica") ?? all[0] ?? [];
  });
  const vmidOf = ({ guest: { id } }: ReplicaPlan) =>
    `${from.renumberings?.find((one) => `${one.from}` === id)?.to ?? id}`;
  return [...Map.groupBy(plans, (plan) => whyNoReplica(plan, whyNoThin))].flatMap(
    ([why, own]): Loss | Loss[] => {
      const node = from.nodes.join(", ");
      const which = `${formatGuests(own.map(vmidOf))} of ${node}`;
      if (why !== undefined)
        return `!! Not protected by a replica: ${which}, because ${why}. After the join, ${own.every(hasOffer) ? "setup checks whether it can change that" : "tailmox replicate shows what to do"}.`;
      const leftOut = own.map((plan) => ({
        plan,
        title: `${guestTitle(vmidOf(plan), plan.guest)} of ${node}`,
        ...leftOutOf(from, plan),
      }));
      const mirrored = leftOut.filter(({ directories }) => directories);
      const mirrors = detail(
        mirrored.map(
          ({ plan, title, directories = [] }) =>
            `Can be mirrored, if there is room for it: ${formatLeftOut(plan, directories)} of ${title}.`,
        ),
        `Can be mirrored, if there is room: the directories of ${formatGuests(mirrored.map(({ plan }) => vmidOf(plan)))}.`,
      );
      return [
        `Can be protected by a replica, if there is room for it: ${which}.`,
        ...(mirrored.length > 0 ? [mirrors] : []),
        ...leftOut.flatMap(({ plan, title, lacking }) =>
          lacking
            ? `!! The replica of ${title} will lack ${formatLeftOut(plan, lacking)}.${moveOf(plan, "unmeasured") ? MAY_MOVE : ""}`
            : [],
        ),
      ];
    },
  );
}

function leftOutOf({ storages }: Side, plan: ReplicaPlan) {
  const sources = sourcesOf(
    { storages, mappings: { dir: [], pci: [], usb: [] } },
    plan.guest.home,
    plan.guest.settings,
  );
  return Object.groupBy(leftOutDisks(plan), ({ volume }) =>
    sources.some(({ id }) => id === volume.volid) ? "directories" : "lacking",
  );
}

const MAY_MOVE = " After the join, setup checks whether it can move the disk of its firmware.";

function hasOffer(plan: ReplicaPlan): boolean {
  return (
    moveOf(plan, "unmeasured") !== undefined ||
    blockingDisks(plan).some(({ remedy }) => remedy.code === "convert-to-zfs")
  );
}

function whyNoReplica(plan: ReplicaPlan, whyNoThin: string | undefined): string | undefined {
  if (stepOf(plan) === "none") return describeObstacles(plan)?.why ?? "there is no disk to replicate";
  return plan.mayHang ? MAY_HANG : plan.kind === "thin" ? whyNoThin : undefined;
}
