import { withClusterLock } from "../../cluster/lock.ts";
import { readMembership } from "../../cluster/membership.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { type Failure, runOrThrow, waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import {
  firstLink,
  linkAddress,
  linkPort,
  nodeSection,
  parseCorosyncConf,
  withNode,
  withoutNode,
} from "../../pve/corosync/conf.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../pve/corosync/files.ts";
import { openCorosyncConfig } from "../../pve/corosync/publish.ts";
import { askQuorum, readLoadedVersion, resumeQdevice } from "../../pve/corosync/runtime.ts";
import { untilWritable } from "../../pve/files/probes.ts";
import { withHaDisarmed } from "../../pve/ha/disarm.ts";
import { isOnline } from "../../pve/membership.ts";
import { expectVotes } from "../../pve/pvecm.ts";
import { primaryOf } from "../../pve/quorum.ts";
import { type ClusterNode, sameName } from "../../pve/types.ts";
import type { ReachNode } from "../steps/node-names.ts";
import type { Refusal } from "./rules.ts";

interface AddressChangeSpec {
  readonly node: string;
  readonly refusal: Extract<Refusal, { why: "address changed" }>;
  readonly reach: ReachNode;
}

/**
 * Plans the step that updates this node's changed tailnet address in the cluster. corosync refuses to change the
 * address of a listed node, so the node is removed from the list and added again. No other node is restarted. Throws
 * E_CLUSTER_NOT_WHOLE if a node would miss the change, or if the others lack quorum. Source:
 * docs/dev/facts/proxmox.md#corosync-conf.
 */
export async function planAddressChange({ node, refusal, reach }: AddressChangeSpec) {
  const { cluster: own, listed, now } = refusal;
  const isOther = ({ name }: ClusterNode) => !sameName(name, node);
  if ((own.links ?? 1) > 1) throw severalLinks(refusal);
  const first = (await Promise.all(own.members.filter(isOther).map(reach))).find(isHost);
  const membership = first && (await readMembership(first));
  if (membership?.kind !== "member") throw refused(refusal, "no other node is reachable over SSH");
  // Nodes may have joined or left since this one was cut off.
  const seen = membership.cluster;
  const staying = seen.members.filter(isOther);
  const hosts = (await Promise.all(staying.map(reach))).filter(isHost);
  const [lockNode] = hosts;
  const missing = staying.filter(({ name, online }) => !online || !hosts.some((host) => host.name === name));
  // In a two-node cluster, neither node can have quorum now, so the other one may proceed without it.
  if (!lockNode || missing.length > 0 || (!seen.quorate && staying.length > 1)) {
    throw refused(
      refusal,
      missing.length > 0
        ? `offline or unreachable: ${missing.map(({ name }) => name).join(", ")}`
        : "the other nodes have no quorum",
    );
  }
  const before = own.members.find(({ name }) => sameName(name, node));
  if (!before) throw refused(refusal, `${node} is missing from its own corosync.conf`);
  const moved: ClusterNode = { ...before, link0: now, published: listed };
  const stepOf =
    primaryOf(seen.members, seen.qdevice)?.name === before.name ? primaryAddressStep : addressChangeStep;
  return {
    /** The cluster as it will be, with this node at its new address. */
    cluster: { ...seen, members: [...staying, moved] },
    step: stepOf({ node: before.name, old: listed, now, hosts, lockNode }),
  };
}

function isHost(shell: Host | string): shell is Host {
  return typeof shell !== "string";
}

interface Participants {
  readonly node: string;
  readonly old: string;
  readonly now: string;
  /** The other nodes. The first holds the lock, and corosync.conf is edited there. */
  readonly hosts: readonly Host[];
  readonly lockNode: Host;
}

function addressChangeStep(parts: Participants): Step {
  const { node, old, now, hosts, lockNode } = parts;
  return {
    name: "new address",
    title: `change the cluster address of ${node} from ${old} to ${now}`,
    why: "the node is removed from corosync.conf and added again; the other nodes are not restarted",
    usually: "usually 15 s, with HA 45 s",
    do: async (here, onProgress) => {
      const holder = { name: node, address: now, work: "is changing its address" };
      await withClusterLock(lockNode, holder, { waitMs: 120_000, onProgress }, () =>
        withHaDisarmed(lockNode, onProgress, async () => {
          // The others cannot reach this node. Stopping corosync makes sure that its vote counts nowhere during the
          // change.
          await here.change({ what: "stop corosync", undo: "systemctl start corosync" }, (writer) =>
            runOrThrow(writer, ["systemctl", "stop", "corosync"], commandFailed),
          );
          await replaceNodeEntry(here, parts, onProgress);
          onProgress("starting corosync with the new node list");
          await rejoin(here, lockNode);
        }),
      );
      return `active on ${hosts.length + 1} nodes`;
    },
  };
}

/**
 * The node of a primary site has kept writing to /etc/pve, so an edit on the other node would be discarded, or would
 * discard those writes. The two therefore meet with edited local files, and the cluster's file is changed last.
 */
function primaryAddressStep(parts: Participants): Step {
  const { node, now, lockNode } = parts;
  const reconnect = async (here: Host, onProgress: (message: string) => void) => {
    const config = openCorosyncConfig(here);
    const old = (await config.read()) ?? "";
    const section = nodeSection(old, node);
    if (section === undefined)
      throw failed(`${node} is missing from the node list`, "corosync.conf was edited in the meantime");
    const text = withNode(withoutNode(old, node), section, now);
    for (const host of [lockNode, here]) {
      await host.change(
        { what: `restart corosync with ${node} at ${now}`, undo: "tailmox up" },
        async (writer) => {
          await writer.write(LOCAL_CONF, text, 0o644);
          await runOrThrow(writer, ["systemctl", "restart", "corosync"], commandFailed);
        },
      );
    }
    onProgress(`waiting for ${lockNode.name}`);
    if (!(await waitFor(60_000, 500, () => isOnline(here, lockNode.name))))
      throw failed(
        `it has not met ${lockNode.name} after 60 s`,
        "corosync's UDP port is blocked between them",
      );
    await here.change({ what: "wait until /etc/pve is writable", undo: "nothing" }, untilWritable);
    await config.untilUnlocked(onProgress);
    await config.publish(old, text, { what: `${node} at ${now}`, undo: `tailmox up on ${node}` });
    return "active on 2 nodes";
  };
  return {
    ...addressChangeStep(parts),
    why: "corosync restarts on both nodes, and the guests keep running",
    do: (here, onProgress) =>
      withClusterLock(
        lockNode,
        { name: node, address: now, work: "is changing its address" },
        { waitMs: 120_000, onProgress },
        () => withHaDisarmed(here, onProgress, () => reconnect(here, onProgress)),
      ),
  };
}

/**
 * Can resume an interrupted run, because this node's own file still has its section after the cluster's has lost it.
 */
async function replaceNodeEntry(
  here: Host,
  { node, now, hosts, lockNode }: Participants,
  onProgress: (message: string) => void,
) {
  const read = async () => (await lockNode.text(MASTER_CONF)) ?? "";
  const addressIn = (text: string) =>
    linkAddress(parseCorosyncConf(text)?.nodes.find(({ name }) => name === node));
  let text = await read();
  if (addressIn(text) === now) return;
  const section = nodeSection(text, node) ?? nodeSection((await here.text(LOCAL_CONF)) ?? "", node);
  if (section === undefined)
    throw failed(`${node} is missing from every node list`, "corosync.conf was edited in the meantime");
  const publish = async (from: string, to: string, what: string) => {
    await lowerExpectedVotes(lockNode);
    const config = openCorosyncConfig(lockNode);
    await config.untilUnlocked(onProgress);
    await config.publish(from, to, { what, undo: `tailmox up on ${node}` });
  };
  if (addressIn(text) !== "") {
    onProgress("removing the old address from the node list");
    await publish(text, withoutNode(text, node), `without ${node}`);
    text = await read();
    await untilLoaded(hosts, text);
  }
  onProgress("adding the new address to the node list");
  const added = withNode(text, section, now);
  await publish(text, added, `${node} at ${now}`);
  await untilLoaded(hosts, added);
}

/** In a two-node cluster, the other node needs `pvecm expected 1`. That is safe, because corosync is stopped here. */
async function lowerExpectedVotes(lockNode: Host): Promise<void> {
  const status = await askQuorum(lockNode);
  if (!status || status.quorate || status.totalVotes !== 1 || status.expectedVotes !== 2) return;
  const change = { what: "pvecm expected 1", undo: "pvecm expected 2" };
  await lockNode.change(change, async (writer) => {
    await expectVotes(writer, 1, commandFailed);
    await untilWritable(writer);
  });
}

async function untilLoaded(hosts: readonly Host[], text: string): Promise<void> {
  const version = parseCorosyncConf(text)?.configVersion;
  const late = await Promise.all(
    hosts.map(async (host) => {
      const inForce = await waitFor(
        30_000,
        250,
        async () => version !== undefined && (await readLoadedVersion(host)) === version,
      );
      return inForce ? [] : [host.name];
    }),
  );
  const names = late.flat();
  if (names.length > 0)
    throw failed(
      `${names.join(", ")} did not load version ${version} of corosync.conf`,
      "corosync is busy there",
    );
}

/** Starts corosync with the cluster's node list. The local /etc/pve catches up once the node has rejoined. */
async function rejoin(here: Host, lockNode: Host): Promise<void> {
  const text = await lockNode.text(LOCAL_CONF);
  if (text === undefined)
    throw failed(`${lockNode.name} has no ${LOCAL_CONF}`, "it has left the cluster in the meantime");
  await here.change(
    { what: `replace ${LOCAL_CONF} with the cluster's version`, undo: "tailmox up" },
    async (writer) => {
      await writer.write(LOCAL_CONF, text, 0o644);
      await writer.run(["systemctl", "reset-failed", "corosync"], { timeoutMs: 20_000 });
      await runOrThrow(writer, ["systemctl", "start", "corosync"], commandFailed);
      await resumeQdevice(writer);
    },
  );
  const read = () => here.text(MASTER_CONF).catch(() => undefined);
  const synced = await waitFor(60_000, 500, async () => (await read()) === text);
  if (!synced)
    throw failed(
      "it has not rejoined the other nodes after 60 s",
      `UDP ${linkPort(firstLink(parseCorosyncConf(text)?.nodes ?? []))} is blocked between them`,
    );
}

const commandFailed: Failure = (command, likely) => failed(`${command} failed`, likely);

function failed(what: string, likely: string): UserError {
  return new UserError("E_ADDRESS_CHANGED", `this node's new address is not active yet: ${what}`, {
    likely,
    fix: `run ${advised("up")} again to resume; for the manual procedure, see tailmox help recovery`,
  });
}

function severalLinks({ cluster, listed, now }: AddressChangeSpec["refusal"]): UserError {
  return new UserError(
    "E_CLUSTER_NOT_WHOLE",
    `this node's tailnet address is now ${now}, but "${cluster.name}" expects ${listed}`,
    {
      likely:
        "the node has logged in again, and tailmox changes an address only in a cluster with a single corosync link",
      fix: "give this node its old address back, or change the address manually; see tailmox help recovery",
    },
  );
}

function refused({ cluster, listed, now }: AddressChangeSpec["refusal"], likely: string): UserError {
  return new UserError(
    "E_CLUSTER_NOT_WHOLE",
    `this node's tailnet address is now ${now}, but "${cluster.name}" expects ${listed}; the address can be changed only while all other nodes are online`,
    {
      likely,
      fix: `bring them online, then run ${advised("up")} here again; or give this node its old address back`,
    },
  );
}
