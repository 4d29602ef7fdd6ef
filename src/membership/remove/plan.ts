import type { Cluster } from "../../cluster/cluster.ts";
import { formatVoters, formatVotes, type Voter, votesNow } from "../../cluster/votes.ts";
import { counted, formatGuests, utcTime } from "../../format.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { StrandedGuest } from "../../placement/stranded.ts";
import { readQuorum } from "../../pve/corosync/runtime.ts";
import { movePveFile } from "../../pve/files/write.ts";
import { withHaDisarmed } from "../../pve/ha/disarm.ts";
import { removeNode } from "../../pve/pvecm.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";
import type { ControlPlane, Device } from "../../tailnet/api/server.ts";
import type { NetworkPlan } from "../guest-network.ts";
import { resetLastVote } from "../qdevice/second-vote.ts";
import { dropWithQdevice, type QdevicePlan, settleQdevice } from "../qdevice/set-aside.ts";
import type { GoingRoot } from "../root-keys.ts";
import { backupStep, type Parting } from "../shared-steps.ts";
import { forgetHa } from "./forget-ha.ts";
import {
  forgetDirectory,
  forgetEntries,
  forgetKey,
  forgetName,
  isListed,
  keyWarnings,
  type RemainingNode,
  syncNodes,
} from "./forget-node.ts";
import { newCorosyncKey, newWebKeys } from "./new-keys.ts";
import { JOB_FILES } from "./references.ts";
import { hasReturned } from "./refusals.ts";
import { reviewProtection } from "./remember-jobs.ts";
import { cutOff } from "./stolen.ts";

/** Everything that is read before the first change. */
export interface RemovalFacts {
  readonly status: ClusterStatus;
  /** The node's name as the cluster spells it. */
  readonly node: string;
  readonly isStolen: boolean;
  /** Its entry in the node list, or undefined if only leftovers of it remain. */
  readonly listed: ClusterNode | undefined;
  /** All other nodes, including those that are offline. */
  readonly staying: readonly ClusterNode[];
  readonly reached: readonly RemainingNode[];
  readonly qdevice: QdevicePlan | undefined;
  /** corosync counts the node list again, even if it was told to expect fewer votes before (`tailmox recover`). */
  readonly votersAfter: readonly Voter[];
  readonly guests: readonly StrandedGuest[];
  readonly parting: Parting;
  /** The entries of HA that refer to the node or its guests. */
  readonly ha: readonly string[];
  /** The same for jobs and storages. */
  readonly jobs: readonly string[];
  /** The resources among the entries of HA, such as "vm:100". */
  readonly outOfHa: readonly string[];
  /** The step that removes permissions, if there are any. */
  readonly rights: readonly Step[];
  /** The steps for the replication jobs and the initial syncs that end with the node, if there are any. */
  readonly replicas: readonly Step[];
  readonly network: NetworkPlan;
  readonly going: GoingRoot;
  /** The text of the cluster's authorized_keys. */
  readonly keys: string;
  /** The resources that HA will recover before the removal begins. */
  readonly takenByHa: readonly string[];
  /** Descriptions of the guests that HA has moved and cannot start. */
  readonly diskless: readonly string[];
  readonly promotions: readonly Step[];
  readonly knownBy: readonly RemainingNode[];
  readonly device: Device | undefined;
}

/** The steps are ordered so that the removal can be interrupted anywhere and run again. */
export function planRemoval(
  cluster: Cluster,
  facts: RemovalFacts,
  backup: string,
  plane: ControlPlane | undefined,
): Plan {
  const { status, node, listed, staying, reached, guests, parting } = facts;
  const { ha, outOfHa, jobs, takenByHa, going, keys, knownBy, device, isStolen } = facts;
  const moving = guests.filter(({ home }) => home !== undefined);
  const lost = guests.filter(({ home }) => home === undefined);
  return {
    command: `remove ${node}${isStolen ? " --stolen" : ""}`,
    title: `Plan to remove ${node} from "${status.name}"`,
    steps: [
      backupStep(backup),
      ...cutOffSteps(cluster, facts, plane),
      ...(listed ? [leaveNodeList(cluster, listed, facts)] : []),
      // This follows the removal, because Proxmox needs all listed nodes to be online for it.
      ...settleQdevice(cluster, facts.qdevice, async () => reached.map(({ host }) => host)),
      ...resetLastVote(cluster, staying),
      // This precedes moving the guests, because HA would start them.
      ...(ha.length > 0 ? [forgetHa(parting, ha, node)] : []),
      ...facts.promotions,
      // The replication jobs must outlast this step, because they tell a second run where the replicas are.
      ...(moving.length > 0 ? [moveGuests(node, moving)] : []),
      ...facts.replicas,
      ...facts.rights,
      ...facts.network.steps,
      ...(jobs.length > 0 ? [forgetEntries("jobs and storages", JOB_FILES, parting, jobs)] : []),
      forgetKey(going),
      ...(device && plane && !listed?.online ? [forgetDevice(plane, device)] : []),
      // This follows the change of the node list, because a reload ends a forced quorum.
      ...(isStolen && !listed?.online ? [newCorosyncKey(cluster, reached)] : []),
      ...(isStolen ? [newWebKeys(reached)] : []),
      ...(knownBy.length > 0 ? [forgetName(node, staying, knownBy)] : []),
      ...(facts.replicas.length > 0 ? [reviewProtection(reached)] : []),
      // The directory goes last, because it tells a second run that work is left.
      forgetDirectory(node, backup),
    ],
    forecast: `Votes now: ${formatVotes(votesNow(status))}. Afterwards: ${formatVoters(facts.votersAfter)}.`,
    losses: [
      ...(listed
        ? [
            `Removing ${node} is permanent. If it may come back, use tailmox failover ${node} to start its guests, or tailmox recover to restore quorum only.`,
          ]
        : []),
      ...(takenByHa.length > 0
        ? [
            `HA has not finished recovering the guests of ${node}: it will first move and start ${takenByHa.join(", ")}.`,
          ]
        : []),
      ...(guests.length > 0 && !isStolen
        ? [
            `${node} must be powered off, not just unreachable. Otherwise its guests would run twice once you start them.`,
          ]
        : []),
      ...moving.filter(({ copied }) => copied).map(lossOfReplica),
      ...moving
        .filter(({ obstacles }) => obstacles.length > 0)
        .map(
          (guest) =>
            `${guestName(guest)} needs changes before you start it on ${guest.home}: ${guest.obstacles.join("; ")}.` +
            (listed ? ` To let tailmox adjust it, first run tailmox failover ${node} ${guest.id}.` : ""),
        ),
      ...lost.map(
        (guest) =>
          `${guestName(guest)} is lost with ${node}: no remaining node has its disk ${guest.missing.join(", ")}. ` +
          "Its configuration is kept in the backup." +
          (listed
            ? ` If you have a backup of the guest, first run tailmox failover ${node} ${guest.id} to restore it.`
            : ""),
      ),
      ...facts.diskless.map(
        (guest) => `${guest}: HA moved the guest, and the disk may exist only on ${node}.`,
      ),
      ...(outOfHa.length > 0
        ? [`HA will no longer manage ${outOfHa.join(", ")}. To add a guest to HA again, use ha-manager add.`]
        : []),
      ...(facts.qdevice?.notes ?? []),
      ...facts.network.warnings,
      ...keyWarnings(keys, going),
      isStolen
        ? "Guests keep running. All sessions in the web interface end, and the nodes' own certificates get new fingerprints."
        : `The disks of ${node} have keys that log in as root on every node. If somebody else may get them, run tailmox remove ${node} --stolen instead, or afterwards.`,
    ],
  };
}

/** A removal would start none of the guests, and `failover` refuses a node that is online. */
export function planCutOff(
  cluster: Cluster,
  facts: RemovalFacts,
  backup: string,
  plane: ControlPlane | undefined,
): Plan {
  const { node, status, guests } = facts;
  return {
    command: `remove ${node} --stolen`,
    title: `Plan to cut ${node} off from "${status.name}"`,
    steps: [backupStep(backup), ...cutOffSteps(cluster, facts, plane)],
    losses: [
      `${node} cannot rejoin afterwards. It is not removed yet, so that you can fail over ${formatGuests(guests.map(({ id }) => id))} first.`,
    ],
  };
}

/** The SSH key goes first, while there is quorum, and before it could fetch the new key. */
function cutOffSteps(cluster: Cluster, facts: RemovalFacts, plane: ControlPlane | undefined): Step[] {
  const { status, listed: stolen, reached, going, device } = facts;
  if (!stolen?.online) return [];
  return [
    forgetKey(going),
    cutOff(cluster, { status, stolen, reached }, plane && device && forgetDevice(plane, device)),
  ];
}

function lossOfReplica(guest: StrandedGuest): string {
  const { copiedAt, uncompared } = guest;
  const time = copiedAt && utcTime(copiedAt * 1_000);
  const loss = `${guestName(guest)} loses all changes since its last replication${time ? `, ${time} UTC` : ""}.`;
  if (uncompared.length === 0) return loss;
  return `${loss} The replica on ${uncompared.join(", ")} could not be read. It may be newer, and the next replication run overwrites it.`;
}

function leaveNodeList(
  cluster: Cluster,
  { id, name, link0 }: ClusterNode,
  { staying, reached, qdevice }: RemovalFacts,
): Step {
  return {
    name: "node list",
    title: `remove ${name} from the cluster's node list`,
    usually: "usually 2 s, or 30 s with HA",
    check: async (host) => !(await isListed(host, name)),
    do: async (host, onProgress) => {
      const remove = async () => {
        // Disarming HA can take minutes, which is long enough for the node to boot.
        if ((await readQuorum(host))?.presentIds.includes(id)) throw hasReturned(name);
        await dropWithQdevice(cluster, name, onProgress);
        onProgress("pvecm delnode");
        await removeNode(host, { name, address: link0 });
        await syncNodes(reached);
      };
      await withHaDisarmed(cluster.here, onProgress, remove, {
        staysDisarmed: qdevice?.change !== undefined,
      });
      return `the cluster now has ${counted(staying.length, "node")}`;
    },
  };
}

function moveGuests(node: string, guests: readonly StrandedGuest[]): Step {
  const moves = guests.map((guest) => `${guestName(guest)} to ${guest.home}`).join(", ");
  const directory = `/etc/pve/nodes/${node}`;
  return {
    name: "guests",
    title: `move ${moves}; no guest is started`,
    usually: "usually 1 s",
    do: async (host) => {
      const change = {
        what: `move the guests of ${node}`,
        undo: `move their configuration files back to ${directory}`,
      };
      return host.change(change, async (writer) => {
        for (const { id, kind, home } of guests) {
          const from = `${directory}/${kind}/${id}.conf`;
          // HA may have moved it already.
          if ((await writer.text(from)) === undefined) continue;
          await movePveFile(writer, from, `/etc/pve/nodes/${home}/${kind}/${id}.conf`);
        }
        return `${guests.length} moved`;
      });
    },
  };
}

/** Only deleting its device keeps the node from ever contacting the cluster with its old configuration. */
function forgetDevice(plane: ControlPlane, { id, name, addresses }: Device): Step {
  return {
    name: "tailnet",
    title: `delete its device ${name} (${addresses[0] ?? id}) from the tailnet`,
    why: "so that it can never contact the cluster with its old configuration",
    usually: "usually under 1 s",
    check: async () => !(await plane.devices()).some((device) => device.id === id),
    do: async (host) => {
      await host.change({ what: `delete the device ${name} (${id})`, undo: "tailmox up on that host" }, () =>
        plane.deleteDevice(id),
      );
      return "deleted";
    },
  };
}

/** Such as `VM 300 (web)`. */
function guestName({ id, kind, name }: StrandedGuest): string {
  return `${kind === "lxc" ? "container" : "VM"} ${id}${name === "" ? "" : ` (${name})`}`;
}
