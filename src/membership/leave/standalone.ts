import { readMembership } from "../../cluster/membership.ts";
import { messageOf, reasonOf, UserError } from "../../errors.ts";
import type { Host, Writer } from "../../host/host.ts";
import { DATABASE } from "../../host/pve-database.ts";
import { type Failure, runOrThrow, waitFor } from "../../host/run.ts";
import { isClusterWide } from "../../host/state-file.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { resumeQdevice } from "../../pve/corosync/runtime.ts";
import { removePveFiles } from "../../pve/files/write.ts";
import { readCorosyncFiles } from "../../pve/node.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import { renewCertificate } from "../../pve/pvecm.ts";
import type { Leaving } from "../../state/records/leave.ts";
import { pathsDeletedBy } from "../../state/registry/clean-up.ts";
import { tryReadCluster } from "../own-cluster.ts";
import { endUnits, isOff, putBack } from "../rollback/restore.ts";
import { keysOf } from "../shared-steps.ts";
import { COROSYNC_FILES, ringState, untilStandalone } from "../steps/dissolve-cluster.ts";
import { makeOwnDatabase, OWN_DATABASE } from "./own-database.ts";

/**
 * Makes this host standalone with its own part of /etc/pve, while its guests keep running. It can be repeated after
 * any interruption. On failure it rolls the host back and throws E_LEAVE (docs/dev/facts/proxmox.md#leaving-a-cluster).
 */
export async function leaveHere(
  host: Host,
  leaving: Leaving,
  onProgress: (message: string) => void,
): Promise<void> {
  const { node, copies } = leaving;
  const change = { what: `make ${node} standalone`, undo: `restore the backup in ${copies}` };
  await host.change(change, async (writer) => {
    onProgress("stopping the HA services");
    // The rollback stops corosync too, for which the watchdog of a running HA service could fence this node.
    await stopHa(writer).catch(async (error: unknown) => {
      await writer.run(["systemctl", "start", "--no-block", ...HA_UNITS], { timeoutMs: 20_000 });
      throw new UserError("E_LEAVE", `${node} could not leave its cluster: ${messageOf(error)}`, {
        likely: "HA is still starting, stopping or migrating a guest on this node",
        fix: "on this node, check ha-manager status and journalctl -u pve-ha-lrm, then run tailmox leave again",
      });
    });
    try {
      onProgress("stopping corosync and pve-cluster");
      await endUnits(writer, ["pve-cluster", "corosync"]);
      onProgress("keeping this node's part of /etc/pve");
      if (await makeOwnDatabase(writer, leaving)) {
        await runOrThrow(writer, ["rm", "-f", "--", `${DATABASE}-wal`, `${DATABASE}-shm`], failure);
        await runOrThrow(writer, ["mv", "-f", "-T", "--", OWN_DATABASE, DATABASE], failure);
      }
      await runOrThrow(writer, ["rm", "-rf", "--", ...COROSYNC_FILES, ...(await ringState(writer))], failure);
      await syncDisk(writer);
      onProgress("starting pve-cluster");
      await runOrThrow(writer, ["systemctl", "start", "pve-cluster"], failure);
      await untilStandalone(writer);
    } catch (error) {
      throw await rollBack(writer, leaving, error);
    }
  });
}

/** Whether neither /etc/pve nor corosync's files tie the host to a cluster. */
export async function isStandalone(host: Host): Promise<boolean> {
  const membership = await readMembership(host).catch(() => undefined);
  return (await readCorosyncFiles(host)).length === 0 && membership?.kind === "standalone";
}

/** Creates new keys and certificates, because those of the cluster would still be accepted there. */
export async function makeKeys(host: Host, node: string): Promise<void> {
  await host.change({ what: `make certificates for ${node}`, undo: "nothing" }, async (writer) => {
    await untilProxmoxAnswers(writer);
    // A pveproxy that has waited for quorum since boot creates these files right now, and Proxmox would accept a
    // partly written key (docs/dev/facts/proxmox.md#leaving-a-cluster).
    await writer.run(["pidwait", "--full", "/pvecm updatecerts"], { timeoutMs: PROXMOX_MS });
    const keys = keysOf(node).map((path) => `/etc/pve/${path}`);
    await removePveFiles(writer, keys, failure);
    await renewCertificate(writer, failure);
    // Proxmox restarts the same two after a join. Its other daemons notice the new /etc/pve themselves (Cluster.pm).
    await Promise.all([
      runOrThrow(writer, ["systemctl", "reload-or-restart", "pvedaemon", "pveproxy"], failure),
      // This may fail, because an administrator may have masked them.
      writer.run(["systemctl", "start", ...HA_UNITS], { timeoutMs: 120_000 }),
    ]);
    for (const path of pathsDeletedBy("leave")) if (!isClusterWide({ path })) await writer.remove(path);
    await syncDisk(writer);
  });
}

export const HA_UNITS = ["pve-ha-lrm", "pve-ha-crm"];

/** Never kills them, because the watchdog would then fence the host (docs/dev/facts/proxmox.md#never-do-this). */
export async function stopHa(writer: Writer): Promise<void> {
  for (const unit of HA_UNITS) {
    await writer.run(["systemctl", "stop", "--no-block", unit], { timeoutMs: 20_000 });
    if (await waitFor(85_000, 500, () => isOff(writer, unit))) continue;
    throw new UserError("E_COMMAND_FAILED", `${unit} did not stop`, {
      likely: `HA is still starting, stopping or migrating a guest on ${writer.name}`,
      fix: `on ${writer.name}, check ha-manager status and journalctl -u ${unit}, then run the same command again`,
    });
  }
}

/** Returns an error that says whether the rollback succeeded. */
async function rollBack(writer: Writer, leaving: Leaving, cause: unknown): Promise<UserError> {
  const problem = await restore(writer, leaving).catch(reasonOf);
  const here =
    problem === undefined
      ? "the change was rolled back, and it is still a cluster node"
      : `the rollback failed: ${problem}`;
  return new UserError("E_LEAVE", `${leaving.node} could not leave its cluster; ${here}`, {
    likely: reasonOf(cause),
    fix: `on this node, check journalctl -u pve-cluster -u corosync, then run tailmox leave again. The configuration backup is in ${leaving.copies}`,
    cause,
  });
}

/** Returns undefined once the host is a node again, and otherwise the problem. */
async function restore(writer: Writer, leaving: Leaving): Promise<string | undefined> {
  await endUnits(writer, ["pve-cluster", "corosync"]);
  await putBack(writer, leaving);
  await runOrThrow(writer, ["systemctl", "start", "corosync", "pve-cluster"], failure);
  await resumeQdevice(writer);
  await writer.run(["systemctl", "start", ...HA_UNITS], { timeoutMs: 60_000 });
  const hasRejoined = await waitFor(60_000, 500, async () => (await tryReadCluster(writer)) !== undefined);
  return hasRejoined ? undefined : "it had not rejoined the cluster after 60 s";
}

const failure: Failure = (command, likely) =>
  new UserError("E_LEAVE", `${command} failed while this node was leaving its cluster`, {
    likely,
    fix: "on this node, check journalctl -u pve-cluster, then run tailmox leave again",
  });
