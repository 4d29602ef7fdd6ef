import { withClusterLock } from "../../cluster/lock.ts";
import { readMembership } from "../../cluster/membership.ts";
import { reasonOf, UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { backupPath, type Host, type Writer } from "../../host/host.ts";
import { type Failure, runOrThrow, waitFor } from "../../host/run.ts";
import { readState } from "../../host/state-file.ts";
import type { Step } from "../../host/step.ts";
import { runTransient } from "../../host/transient.ts";
import { digestPve, makeBackups } from "../../pve/backups.ts";
import { AUTHKEY, LOCAL_CONF, MASTER_CONF, readNodeList } from "../../pve/corosync/files.ts";
import { QDEVICE_DIR } from "../../pve/corosync/qdevice.ts";
import { removePveFiles } from "../../pve/files/write.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import { renewCertificate } from "../../pve/pvecm.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { writeState } from "../../state/records/access.ts";
import { CREATED_STATE } from "../../state/records/created.ts";
import { tryReadCluster, untilQuorate } from "../own-cluster.ts";
import { type Backup, compareDigests, endUnits, putBack } from "../rollback/restore.ts";

interface DissolveSpec {
  readonly node: string;
  /** This host's tailnet address. */
  readonly address: string;
  readonly cluster: ClusterStatus;
  /** How long to wait for another host that is joining this cluster. */
  readonly waitMs: number;
}

/**
 * Dissolves this host's single-node cluster, and keeps the rest of /etc/pve. It holds the cluster lock so that no host
 * joins meanwhile, and refuses if one already has. Source: docs/dev/facts/proxmox.md#leaving-a-cluster.
 */
export function dissolveCluster({ node, address, cluster, waitMs }: DissolveSpec): Step {
  return {
    name: "dissolve",
    title: `dissolve this host's own cluster "${cluster.name}", which has no other nodes and no guests`,
    why: "tailmox up created it within the last hour, and another cluster exists; the rest of /etc/pve is kept",
    usually: "usually 10-20 s",
    check: async (host) => (await readMembership(host)).kind === "standalone",
    do: async (host, onProgress) => {
      const holder = { name: node, address, work: "is dissolving this cluster" };
      return withClusterLock(host, holder, { waitMs, onProgress }, async () => {
        await assertAlone(host, cluster);
        const change = { what: `dissolve "${cluster.name}"`, undo: "tailmox help recovery" };
        return await host.change(change, async (writer) => {
          onProgress("backing up the configuration");
          const directory = backupPath("dissolve");
          const copies = { copies: directory, ...(await makeBackups(writer, directory)) };
          const created = await readState(writer, CREATED_STATE);
          if (created) await writeState(writer, CREATED_STATE, { ...created, dissolving: directory });
          return becomeStandalone(writer, copies, onProgress);
        });
      });
    },
  };
}

/** Resumes a run that was interrupted while it dissolved this host's cluster. */
export function finishDissolving(directory: string): Step {
  return {
    name: "dissolve",
    title: "finish dissolving this host's single-node cluster",
    why: "an earlier run of tailmox up was interrupted",
    usually: "usually 10-20 s",
    do: (host, onProgress) =>
      host.change(
        { what: "finish dissolving this host's cluster", undo: "tailmox help recovery" },
        (writer) => becomeStandalone(writer, { copies: directory, saved: [], absent: [] }, onProgress),
      ),
  };
}

/**
 * Returns the backup directory if dissolving the cluster was interrupted. A run that stopped before its first change
 * leaves the same record. In that case the cluster still has quorum, or other hosts have joined it since.
 */
export async function unfinishedDissolving(host: Host): Promise<string | undefined> {
  const created = await readState(host, CREATED_STATE);
  if (created?.dissolving === undefined) return undefined;
  if ((await tryReadCluster(host))?.quorate) return undefined;
  // The node list comes from corosync's local file, which is available even without /etc/pve.
  return (await readNodeList(host)).length > 1 ? undefined : created.dissolving;
}

async function assertAlone(host: Host, { name }: ClusterStatus): Promise<void> {
  const membership = await readMembership(host);
  if (membership.kind === "member" && membership.cluster.name === name && membership.cluster.provisional)
    return;
  const now =
    membership.kind === "standalone"
      ? "this host is standalone"
      : `its nodes are ${membership.cluster.members.map((member) => member.name).join(", ")}`;
  throw new UserError("E_CLUSTER_CHANGED", `"${name}" has changed and will not be dissolved: ${now}`, {
    likely: "another host joined it in the meantime, or guests were created",
    fix: `run ${advised("up")} again`,
  });
}

/**
 * Makes the last node of a cluster standalone, in the exact order of docs/dev/facts/proxmox.md#leaving-a-cluster. If a step
 * fails, the backup is restored and E_DISSOLVE is thrown. It can be repeated after any interruption.
 */
async function becomeStandalone(
  writer: Writer,
  copies: Backup,
  onProgress: (message: string) => void,
): Promise<string> {
  const before = (await writer.text(`${copies.copies}/digests`)) ?? "";
  try {
    onProgress("stopping corosync and pve-cluster");
    await endUnits(writer, [LOCAL_UNIT, "pve-cluster", "corosync"]);
    await removeClusterFiles(writer);
    onProgress("starting pve-cluster");
    await runOrThrow(writer, ["systemctl", "start", "pve-cluster"], commandFailed);
    await untilStandalone(writer);
  } catch (error) {
    throw await rollBack(writer, copies, error);
  }
  const rings = await ringState(writer);
  if (rings.length > 0) await runOrThrow(writer, ["rm", "-f", "--", ...rings], commandFailed);
  const { files, differing } = compareDigests(before, await digestPve(writer));
  const others = differing.filter((name) => !/\/corosync\.conf(\.new)?$/.test(name));
  onProgress("generating a certificate");
  await untilProxmoxAnswers(writer);
  await renewCertificate(writer, commandFailed);
  await runOrThrow(writer, ["systemctl", "restart", "pvedaemon", "pveproxy"], commandFailed);
  await writeState(writer, CREATED_STATE, undefined);
  await syncDisk(writer);
  const rest = others.length === 0 ? "" : `, changed in the meantime: ${others.join(", ")}`;
  return `standalone, ${files} files in /etc/pve unchanged${rest}`;
}

/**
 * Removes the cluster's files. In local mode, pmxcfs allows that without quorum. It runs as a unit, so that tailmox can
 * verify that it has stopped.
 */
async function removeClusterFiles(writer: Writer): Promise<void> {
  await runTransient(writer, ["pmxcfs", "-l"], {
    unit: LOCAL_UNIT,
    type: "forking",
    timeoutMs: 120_000,
    failure: commandFailed,
  });
  await untilMembersFile(writer, "/etc/pve was not mounted in local mode", (text) => text !== undefined);
  await removePveFiles(writer, [MASTER_CONF], commandFailed);
  await runOrThrow(writer, ["rm", "-rf", "--", ...COROSYNC_FILES], commandFailed);
  await endUnits(writer, [LOCAL_UNIT]);
  await untilMembersFile(writer, "/etc/pve is still mounted", (text) => text === undefined);
}

/** What ties a host to a cluster outside /etc/pve. */
export const COROSYNC_FILES = [AUTHKEY, LOCAL_CONF, QDEVICE_DIR];

const LOCAL_UNIT = "tailmox-pmxcfs.service";

/** Lists the files in which corosync stores its ring state. */
export async function ringState(writer: Writer): Promise<string[]> {
  return (await writer.list("/var/lib/corosync")).map((name) => `/var/lib/corosync/${name}`);
}

export async function untilStandalone(writer: Writer): Promise<void> {
  const done = await waitFor(30_000, 300, async () => {
    const membership = await readMembership(writer).catch(() => undefined);
    return membership?.kind === "standalone";
  });
  if (!done) throw new Error("the host is still not standalone after 30 s");
}

/** Tries to restore the backup, and returns an error that describes the resulting state. */
async function rollBack(writer: Writer, copies: Backup, cause: unknown): Promise<UserError> {
  const failed = reasonOf(cause);
  // A resumed run has no list of the saved files, so the user has to restore the backup.
  const back =
    copies.saved.length === 0
      ? "the backup has to be restored manually"
      : await restore(writer, copies).catch(reasonOf);
  const here =
    back === undefined
      ? "it was rolled back and is a single-node cluster again"
      : `it was not rolled back: ${back}`;
  return new UserError("E_DISSOLVE", `this host's own cluster could not be dissolved; ${here}`, {
    likely: failed,
    fix: `check journalctl -u pve-cluster -u corosync, then run ${advised("up")} again; the backup is in ${copies.copies}`,
    cause,
  });
}

/** Returns undefined if the single-node cluster is quorate again, and otherwise the problem. */
async function restore(writer: Writer, copies: Backup): Promise<string | undefined> {
  await endUnits(writer, [LOCAL_UNIT, "pve-cluster", "corosync"]);
  await putBack(writer, copies);
  await runOrThrow(writer, ["systemctl", "start", "corosync", "pve-cluster"], commandFailed);
  if (!(await untilQuorate(writer))) return "it has no quorum after 30 s";
  const created = await readState(writer, CREATED_STATE);
  if (created)
    await writeState(writer, CREATED_STATE, { cluster: created.cluster, by: created.by, at: created.at });
  return undefined;
}

async function untilMembersFile(
  writer: Writer,
  timeoutMessage: string,
  isDone: (text: string | undefined) => boolean,
): Promise<void> {
  const read = () => writer.text("/etc/pve/.members").catch(() => undefined);
  if (!(await waitFor(15_000, 200, async () => isDone(await read())))) throw new Error(timeoutMessage);
}

const commandFailed: Failure = (command, likely) =>
  new UserError("E_DISSOLVE", `${command} failed while dissolving this host's cluster`, {
    likely,
    fix: `check journalctl -u pve-cluster, then run ${advised("up")} again`,
  });
