import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { counted, lastLines } from "../../format.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { SEND_STREAM } from "../../host/programs.ts";
import { concurrently, type Failure, pollUntil, runOrThrow, waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { qdeviceAddress, withQdevice } from "../../pve/corosync/conf.ts";
import {
  installQdeviceCertificates,
  QDEVICE_DIR,
  QNETD_PORT,
  withQdeviceSection,
} from "../../pve/corosync/qdevice.ts";
import { readLoadedQdevice, readQuorum } from "../../pve/corosync/runtime.ts";
import { syncDisk, syncNode } from "../../pve/publish-address.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { writeState } from "../../state/records/access.ts";
import { QDEVICE_RECORD, QDEVICE_STATE } from "../../state/records/qdevice.ts";

/** A root connection to the QDevice host, and the address at which the nodes reach it. */
export interface QdeviceHost {
  readonly host: Host;
  readonly address: string;
}

/**
 * Throws unless all nodes are online. One that is offline would return with an outdated corosync.conf, and the QDevice's
 * vote may be all that keeps the quorum meanwhile.
 */
export async function readWholeCluster(cluster: Cluster): Promise<ClusterStatus> {
  const status = await cluster.status();
  const offline = status.members.filter(({ online }) => !online).map(({ name }) => name);
  if (!status.quorate || offline.length > 0) throw notWhole(status, offline);
  return status;
}

function notWhole({ name, presentVotes, expectedVotes }: ClusterStatus, away: readonly string[]): UserError {
  const who =
    away.length > 0
      ? `${away.join(", ")} ${away.length === 1 ? "is" : "are"} offline`
      : `it has ${presentVotes} of ${expectedVotes} votes`;
  return new UserError("E_CLUSTER_NOT_WHOLE", `all nodes of "${name}" must be online: ${who}`, {
    likely: "a node that starts later with an outdated corosync.conf can freeze /etc/pve on all nodes",
    fix: `bring all nodes online first. Only if ${away[0] ?? "a node"} will never return, remove it permanently: tailmox remove ${away[0] ?? "NODE"} (guests whose disks exist only there are lost)`,
  });
}

function startQnetd(host: Host) {
  const change = { what: "start corosync-qnetd", undo: "systemctl disable --now corosync-qnetd" };
  return host.change(change, (writer) => run(writer, ["systemctl", "enable", "--now", "corosync-qnetd"]));
}

/** Throws E_VOTE_PORT, with the reason, if a node cannot connect. */
export async function assertPortOpen(
  { host, address }: { host: Pick<Host, "name">; address: string },
  nodes: readonly Host[],
): Promise<void> {
  const tried = nodes.map(async (node) => {
    const argv = [...SEND_STREAM, address, String(QNETD_PORT), String(CONNECT_S), "0", "0", "500"] as const;
    const { exitCode, stderr } = await node.run(argv, { timeoutMs: 20_000 });
    return exitCode === 0 ? [] : [{ name: node.name, why: lastLines(stderr) || "no response" }];
  });
  const closed = (await Promise.all(tried)).flat();
  const [first] = closed;
  if (!first) return;
  const names = closed.map(({ name }) => name).join(", ");
  throw new UserError(
    "E_VOTE_PORT",
    `TCP ${QNETD_PORT} of ${host.name} (${address}) cannot be reached from ${names}: ${first.why}`,
    {
      likely: `the tailnet policy or a firewall on ${host.name} blocks the port`,
      fix: `add the rule that tailmox tailnet policy print --qdevice ${address} shows, or open the port in that firewall, then run the same command again`,
    },
  );
}

/** The first connection also has to wait for a path through the tailnet. */
export const CONNECT_S = 6;

export function makeCertificates(qdevice: QdeviceHost, nodes: readonly Host[], cluster: string): Step {
  return {
    name: "certificates",
    title: `create the certificates with which ${qdevice.host.name} and the nodes authenticate each other`,
    usually: "usually 5 s",
    do: async (here) => {
      // An installed corosync-qnetd may be stopped. The first test of the port did not involve it.
      await startQnetd(qdevice.host);
      await assertPortOpen(qdevice, nodes);
      await installQdeviceCertificates({ here, nodes, qnetd: qdevice.host }, cluster, failure);
      return `installed on ${counted(nodes.length, "node")}`;
    },
  };
}

/**
 * Adds the QDevice to corosync.conf and starts its daemon on all nodes. It rolls back unless every node gets the vote.
 */
export function enableQdevice(
  cluster: Cluster,
  { host: qdevice, address }: QdeviceHost,
  nodes: readonly Host[],
): Step {
  return {
    name: "QDevice",
    title: `add ${qdevice.name} (${address}) to corosync.conf and start corosync-qdevice on all nodes`,
    usually: "usually 10 s, or 40 s with HA",
    do: async (_, onProgress) => {
      await forgetQdevice(cluster);
      await cluster.corosync.untilUnlocked(onProgress);
      await cluster.ha.withDisarmed(onProgress, async () => {
        onProgress("updating corosync.conf");
        await configureQdevice(cluster, nodes, { address });
        onProgress("starting corosync-qdevice");
        await Promise.all(nodes.map(startDevice));
        onProgress(`waiting for the vote of ${qdevice.name}`);
        const silent = await untilVoting(nodes, 60_000);
        if (silent.length === 0) return;
        onProgress("no vote received; rolling back");
        await disableQdevice(cluster, nodes);
        throw await noVote(
          qdevice.name,
          silent,
          nodes,
          "run the same command again",
          "; the change was rolled back",
        );
      });
      return `its vote reaches ${counted(nodes.length, "node")}`;
    },
  };
}

export async function noVote(
  qdevice: string,
  silent: readonly string[],
  nodes: readonly Host[],
  retry: string,
  outcome = "",
): Promise<UserError> {
  return failed(
    `the vote of ${qdevice} did not reach ${silent.join(", ")}${outcome}`,
    await lastLogLines(nodes.find(({ name }) => silent.includes(name))),
    { fix: `on ${qdevice}, check journalctl -u corosync-qnetd, then ${retry}` },
  );
}

/** Deletes the record of a QDevice that was set aside, even a damaged one. */
export async function forgetQdevice({ here }: Cluster): Promise<void> {
  if ((await here.text(QDEVICE_RECORD)) === undefined) return;
  await here.change({ what: `delete ${QDEVICE_RECORD}`, undo: "tailmox qdevice add HOST" }, (writer) =>
    writeState(writer, QDEVICE_STATE, undefined),
  );
}

export async function startDevice(node: Host): Promise<void> {
  const change = { what: `start ${DEVICE}`, undo: `systemctl disable --now ${DEVICE}` };
  await node.change(change, async (writer) => {
    await run(writer, ["systemctl", "enable", DEVICE]);
    // The daemon of an earlier attempt may be running with other certificates, or may have hit its start limit.
    await writer.run(["systemctl", "reset-failed", DEVICE], { timeoutMs: 20_000 });
    await run(writer, ["systemctl", "restart", DEVICE]);
    await syncDisk(writer);
  });
}

const DEVICE = "corosync-qdevice";

async function lastLogLines(node: Host | undefined): Promise<string> {
  const argv = ["journalctl", "--no-pager", "-t", DEVICE, "-n", "3", "-o", "cat"] as const;
  return (await node?.run(argv, { timeoutMs: 10_000 }).catch(() => undefined))?.stdout ?? "";
}

/** Returns the names of the nodes that do not get the vote within that time. */
export function untilVoting(nodes: readonly Reader[], ms: number): Promise<string[]> {
  const readSilent = async () => {
    const quorums = await Promise.all(nodes.map(readQuorum));
    return nodes.filter((_, index) => !quorums[index]?.device?.startsWith("A,V")).map(({ name }) => name);
  };
  return pollUntil(ms, 1_000, readSilent, ({ length }) => length === 0);
}

/** Removes the QDevice from the cluster, and its service and certificates from the nodes. */
export function removeQdevice(cluster: Cluster, nodes: readonly Host[]): Step {
  return {
    name: "QDevice",
    title: "remove the QDevice from corosync.conf, and its service and certificates from the nodes",
    usually: "usually 5 s, or 40 s with HA",
    do: async (_, onProgress) => {
      await forgetQdevice(cluster);
      await cluster.corosync.untilUnlocked(onProgress);
      await cluster.ha.withDisarmed(onProgress, () => disableQdevice(cluster, nodes));
      return `removed from ${counted(nodes.length, "node")}`;
    },
  };
}

async function disableQdevice(cluster: Cluster, nodes: readonly Host[]): Promise<void> {
  await configureQdevice(cluster, nodes, undefined);
  const change = { what: "delete the QDevice certificates", undo: "tailmox qdevice add HOST" };
  await concurrently(nodes, async (node) => {
    await stopDevice(node);
    await node.change(change, async (writer) => {
      await run(writer, ["rm", "-r", "-f", "--", QDEVICE_DIR]);
      await syncDisk(writer);
    });
  });
}

export function stopDevice(node: Host): Promise<void> {
  return node.change({ what: `stop ${DEVICE}`, undo: `systemctl enable --now ${DEVICE}` }, async (writer) => {
    // These may fail, because the package may not be installed.
    await writer.run(["systemctl", "disable", "--now", DEVICE], { timeoutMs: 60_000 });
    await writer.run(["systemctl", "reset-failed", DEVICE], { timeoutMs: 20_000 });
    await syncDisk(writer);
  });
}

/**
 * Sets or removes the QDevice in corosync.conf, and waits until every node has loaded the change. Without a `section`,
 * it writes the standard one.
 */
export async function configureQdevice(
  cluster: Cluster,
  nodes: readonly Host[],
  qdevice: { readonly address: string; readonly section?: string } | undefined,
): Promise<void> {
  const address = qdevice?.address;
  const old = (await cluster.corosync.read()) ?? "";
  if (qdeviceAddress(old) !== address) {
    // Installing packages and disarming HA take minutes, in which a node may have failed.
    await readWholeCluster(cluster);
    const change = address
      ? { what: `add the QDevice ${address}`, undo: "tailmox qdevice remove" }
      : { what: "remove the QDevice", undo: "tailmox qdevice add HOST" };
    const edited = qdevice?.section
      ? withQdeviceSection(old, qdevice.address, qdevice.section)
      : withQdevice(old, address);
    await cluster.corosync.publish(old, edited, change);
  }
  const isTaken = async (node: Reader) => (await readLoadedQdevice(node)) === address;
  const taken = await waitFor(30_000, 500, async () =>
    (await Promise.all(nodes.map(isTaken))).every(Boolean),
  );
  // A node that lost power now would start with the old file, and its corosync would exit.
  await Promise.all(nodes.map(syncNode));
  if (taken) return;
  throw failed("not all nodes have loaded the new corosync.conf", "a node is offline or overloaded", {
    fix: "on this node, run tailmox doctor, then run the same command again",
  });
}

function run(writer: Writer, argv: Argv) {
  return runOrThrow(writer, argv, failure(writer.name), { timeoutMs: 60_000 });
}

export function failure(host: string): Failure {
  return (command, _likely, { stdout, stderr }) => failed(`${command} failed on ${host}`, stderr || stdout);
}

function failed(
  what: string,
  output: string,
  { fix = "fix the reported problem, then run the same command again; it starts from the beginning" } = {},
): UserError {
  return new UserError("E_VOTE", what, {
    likely: lastLines(output, 3) || "no error message was printed",
    fix,
  });
}
