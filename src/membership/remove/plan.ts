import type { Host } from "../../host/host.ts";
import type { Plan, Step } from "../../host/step.ts";
import { must } from "../../pve/files/config-files.ts";
import { withHaDisarmed } from "../../pve/ha/ha.ts";
import { removeNode } from "../../pve/pvecm.ts";
import { formatSpare, majorityOf, spareOf } from "../../pve/quorum.ts";
import type { ClusterNode, ClusterStatus } from "../../pve/types.ts";
import type { ControlPlane, Device } from "../../tailnet/api/server.ts";
import { counted } from "../import/format.ts";
import { removeQdevice } from "../qdevice/steps.ts";
import { makeBackups } from "../rollback/backups.ts";
import type { GoingRoot } from "../root-keys.ts";
import type { ReachNode } from "../steps/names-everywhere.ts";
import { forgetHa } from "./forget-ha.ts";
import {
  forgetEntries,
  forgetFolder,
  forgetKey,
  forgetName,
  isListed,
  keyWarnings,
  syncNodes,
} from "./forget-node.ts";
import { JOB_FILES, type Parting } from "./references.ts";
import type { StrandedGuest } from "./stranded-guests.ts";

/** All that is known before anything is changed. */
export interface RemovalFacts {
  readonly own: ClusterNode;
  readonly cluster: ClusterStatus;
  /** As the cluster writes it. */
  readonly node: string;
  /** Its entry in the node list; undefined where only its traces are left. */
  readonly listed: ClusterNode | undefined;
  readonly staying: readonly ClusterNode[];
  readonly reach: ReachNode;
  /** Shells of those that stay and are there. */
  readonly shells: readonly Host[];
  readonly guests: readonly StrandedGuest[];
  readonly parting: Parting;
  /** Entries of HA, and of jobs and storages, that name it. */
  readonly ha: readonly string[];
  readonly jobs: readonly string[];
  /** What takes rights on it and its guests away. */
  readonly rights: readonly Step[];
  /** Whose root keys the cluster accepts, and its text of them. */
  readonly going: GoingRoot;
  readonly keys: string;
  /** What HA will have taken over before this begins. */
  readonly takenByHa: readonly string[];
  /** What HA has taken over, and cannot start, in words. */
  readonly diskless: readonly string[];
  readonly knownBy: readonly string[];
  readonly device: Device | undefined;
}

export interface Votes {
  readonly expected: number;
  readonly present: number;
  /** How many are needed. */
  readonly quorum: number;
}

interface PlanContext {
  /** The folder for the state before. */
  readonly copies: string;
  readonly votes: { readonly before: Votes; readonly after: Votes };
  readonly plane: ControlPlane | undefined;
}

/** What a removal does, in an order that can be cut off anywhere and begun again. */
export function planRemoval(facts: RemovalFacts, { copies, votes, plane }: PlanContext): Plan {
  const {
    node,
    listed,
    guests,
    parting,
    ha,
    jobs,
    takenByHa,
    going,
    keys,
    knownBy,
    staying,
    reach,
    device,
    cluster,
  } = facts;
  const moving = guests.filter(({ home }) => home !== undefined);
  const lost = guests.filter(({ home }) => home === undefined);
  const outOfHa = ha.filter((entry) => entry.startsWith("HA resource"));
  return {
    command: `remove ${node}`,
    title: `Plan to remove ${node} from "${cluster.name}"`,
    steps: [
      copyState(copies),
      ...(listed ? [leaveNodeList(listed, staying, reach)] : []),
      // After that, as Proxmox wants all members there for it.
      ...(losesVote(cluster, listed) ? [removeQdevice(facts.shells)] : []),
      // Before the guests move: HA would start them by itself.
      ...(ha.length > 0 ? [forgetHa(parting, ha, node)] : []),
      // Before their replication jobs go, which tell a second run where the copies are.
      ...(moving.length > 0 ? [moveGuests(node, moving)] : []),
      ...facts.rights,
      ...(jobs.length > 0 ? [forgetEntries("jobs and storages", JOB_FILES, parting, jobs)] : []),
      forgetKey(going),
      ...(device && plane ? [forgetDevice(plane, device)] : []),
      ...(knownBy.length > 0 ? [forgetName(node, staying, knownBy, reach)] : []),
      // Last: by it a second run knows that something is left.
      forgetFolder(node, copies),
    ],
    forecast: `Votes now: ${formatVotes(votes.before)}. Afterwards: ${formatVoters(seatsWithout(cluster, listed))}.`,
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
      ...(guests.length > 0
        ? [
            `${node} must be powered off, not just unreachable. Otherwise its guests would run twice once you start them.`,
          ]
        : []),
      ...moving.filter(({ copied }) => copied).map(lossOfCopy),
      ...lost.map(
        (guest) =>
          `${guestName(guest)} is lost with ${node}: no remaining node has its disk ${guest.missing.join(", ")}. ` +
          "Its configuration is kept in the backup.",
      ),
      ...facts.diskless.map(
        (words) => `${words}: HA moved the guest, and the disk may exist only on ${node}.`,
      ),
      ...(outOfHa.length > 0
        ? [
            `HA will no longer manage ${outOfHa.map((entry) => entry.replace("HA resource ", "")).join(", ")}. To add a guest to HA again, use ha-manager add.`,
          ]
        : []),
      ...keyWarnings(keys, going),
    ],
  };
}

function lossOfCopy(guest: StrandedGuest): string {
  const { copiedAt, uncompared } = guest;
  const time = copiedAt && new Date(copiedAt * 1_000).toISOString().slice(0, 16).replace("T", " ");
  const loss = `${guestName(guest)} loses all changes since its last replication${time ? `, ${time} UTC` : ""}.`;
  if (uncompared.length === 0) return loss;
  return `${loss} The replica on ${uncompared.join(", ")} could not be read. It may be newer, and the next replication run overwrites it.`;
}

export function copyState(copies: string): Step {
  return {
    name: "backup",
    title: `back up /etc/pve to ${copies}`,
    usually: "usually 2 s",
    check: async () => false,
    do: async (host) => {
      const change = { what: `back up /etc/pve to ${copies}`, undo: `rm -r ${copies}` };
      await host.change(change, (writer) => makeBackups(writer, copies));
      return "saved";
    },
  };
}

function leaveNodeList(
  { name, link0 }: ClusterNode,
  staying: readonly ClusterNode[],
  reach: ReachNode,
): Step {
  return {
    name: "node list",
    title: `remove ${name} from the cluster's node list`,
    usually: "usually 2 s, or 30 s with HA",
    check: async (host) => !(await isListed(host, name)),
    do: async (host, doing) => {
      await withHaDisarmed(host, doing, async () => {
        doing("pvecm delnode");
        await removeNode(host, { name, address: link0 });
        await syncNodes(staying, reach);
      });
      return `the cluster now has ${counted(staying.length, "node")}`;
    },
  };
}

function moveGuests(node: string, guests: readonly StrandedGuest[]): Step {
  const words = guests.map((guest) => `${guestName(guest)} to ${guest.home}`).join(", ");
  const folder = `/etc/pve/nodes/${node}`;
  return {
    name: "guests",
    title: `move ${words}; no guest is started`,
    usually: "usually 1 s",
    check: async () => false,
    do: async (host) => {
      const change = {
        what: `move the guests of ${node}`,
        undo: `move their configuration files back to ${folder}`,
      };
      return host.change(change, async (writer) => {
        for (const { id, kind, home } of guests) {
          const from = `${folder}/${kind}/${id}.conf`;
          // HA may have been faster.
          if ((await writer.text(from)) === undefined) continue;
          await must(writer, ["mv", "-T", "--", from, `/etc/pve/nodes/${home}/${kind}/${id}.conf`]);
        }
        return `${guests.length} moved`;
      });
    },
  };
}

/** Only this keeps it from ever meeting the members again, whatever it remembers. */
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

export function votesNow({ expectedVotes, presentVotes }: ClusterStatus): Votes {
  return votes(expectedVotes, presentVotes);
}

/**
 * By the members that stay, as corosync counts again after `pvecm delnode`: until then it may expect fewer votes, because
 * somebody told it to (`pvecm expected`, `tailmox recover`).
 */
export function seatsWithout(cluster: ClusterStatus, listed: ClusterNode | undefined): readonly Voter[] {
  const seats = losesVote(cluster, listed) ? cluster.members : currentVoters(cluster);
  return seats.filter((seat) => seat !== listed);
}

/** All that have votes: the members, and the host of a third vote. */
export function currentVoters({ members, qdevice, presentVotes }: ClusterStatus): readonly Voter[] {
  if (!qdevice) return members;
  const present = members.reduce((sum, { online, votes }) => sum + (online ? votes : 0), 0);
  // With an even number of members the third vote is one.
  return [...members, { name: "the QDevice", votes: 1, online: presentVotes > present }];
}

/** A third vote is worth nothing where an odd number stays, and stops a last member once the vote host is off. */
function losesVote({ qdevice, members }: ClusterStatus, listed: ClusterNode | undefined): boolean {
  return qdevice && members.filter((member) => member !== listed).length % 2 === 1;
}

function votes(expected: number, present: number): Votes {
  return { expected, present, quorum: majorityOf(expected) };
}

export function formatVotes({ expected, present, quorum }: Votes): string {
  return `${present} of ${expected} votes, ${quorum} needed`;
}

/** A host with votes, present or not. */
export type Voter = Pick<ClusterNode, "name" | "votes" | "online">;

export function votesOfVoters(seats: readonly Voter[]): Votes {
  const sum = (voters: readonly Voter[]) => voters.reduce((all, seat) => all + seat.votes, 0);
  return votes(sum(seats), sum(seats.filter(({ online }) => online)));
}

/** The votes, and who may fail then. */
export function formatVoters(seats: readonly Voter[]): string {
  const votes = votesOfVoters(seats);
  const present = seats.filter(({ online }) => online);
  return `${formatVotes(votes)}; ${formatSpare(spareOf(present, votes.quorum))}`;
}
