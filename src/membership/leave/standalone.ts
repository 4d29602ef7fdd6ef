import { reasonOf, UserError } from "../../errors.ts";
import type { Host, Writer } from "../../host/host.ts";
import { DATABASE } from "../../host/pve-database.ts";
import { orFail, poll } from "../../host/run.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { forgetCreated, readMembership } from "../../pve/membership.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import type { Leaving } from "../../pve/state/leave.ts";
import { endUnits, isOff, putBack } from "../rollback/restore.ts";
import { ringState, untilStandalone } from "../steps/dissolve-cluster.ts";
import { makeOwnDatabase, OWN_DATABASE } from "./own-database.ts";
import { keysOf } from "./own-part.ts";

/**
 * Makes this host standalone, with its own part of /etc/pve. Its guests run on. Can be repeated after any interruption;
 * where it fails the host is put back, and E_LEAVE thrown. Source: docs/facts/proxmox.md#leaving-a-cluster.
 */
export async function leaveHere(host: Host, leaving: Leaving, doing: (words: string) => void): Promise<void> {
  const { node, copies } = leaving;
  const change = { what: `make ${node} standalone`, undo: `restore the backup in ${copies}` };
  await host.change(change, async (writer) => {
    try {
      doing("stopping the HA services");
      await stopHa(writer);
      doing("stopping corosync and pve-cluster");
      await endUnits(writer, ["pve-cluster", "corosync"]);
      doing("keeping this node's part of /etc/pve");
      if (await makeOwnDatabase(writer, leaving)) {
        await must(writer, ["rm", "-f", "--", `${DATABASE}-wal`, `${DATABASE}-shm`]);
        await must(writer, ["mv", "-f", "-T", "--", OWN_DATABASE, DATABASE]);
      }
      const files = ["authkey", "corosync.conf", "qdevice"].map((name) => `/etc/corosync/${name}`);
      await must(writer, ["rm", "-rf", "--", ...files, ...(await ringState(writer))]);
      await syncDisk(writer);
      doing("starting pve-cluster");
      await must(writer, ["systemctl", "start", "pve-cluster"]);
      await untilStandalone(writer);
    } catch (error) {
      throw await backAgain(writer, leaving, error);
    }
  });
}

/** Whether nothing binds it to a cluster any more. */
export async function isStandalone(host: Host): Promise<boolean> {
  const place = await readMembership(host).catch(() => undefined);
  const names = await host.list("/etc/corosync");
  return place?.kind === "standalone" && !names.includes("authkey") && !names.includes("corosync.conf");
}

/** New keys and a certificate of its own: the cluster's would let it in there. */
export async function makeKeys(host: Host, node: string): Promise<void> {
  await host.change({ what: `make certificates for ${node}`, undo: "nothing" }, async (writer) => {
    await untilProxmoxAnswers(writer);
    // A pveproxy that has waited for quorum since the boot makes them right now, and Proxmox takes a key that is not
    // written yet, or never will be, for a whole one (docs/facts/proxmox.md#leaving-a-cluster).
    await writer.run(["pidwait", "--full", "/pvecm updatecerts"], { timeoutMs: PROXMOX_MS });
    await must(writer, ["rm", "-f", "--", ...keysOf(node).map((path) => `/etc/pve/${path}`)]);
    await must(writer, ["pvecm", "updatecerts", "--force"]);
    // As Proxmox does after a join. The others see by themselves that /etc/pve is another one (its Cluster.pm).
    await Promise.all([
      must(writer, ["systemctl", "reload-or-restart", "pvedaemon", "pveproxy"]),
      // Where somebody has masked them they stay off.
      writer.run(["systemctl", "start", ...HA_UNITS], { timeoutMs: 120_000 }),
    ]);
    await forgetCreated(writer);
    await syncDisk(writer);
  });
}

export const HA_UNITS = ["pve-ha-lrm", "pve-ha-crm"];

/** Never by force: killed while they hold the watchdog, it resets the host (docs/facts/proxmox.md#never-do-this). */
export async function stopHa(writer: Writer): Promise<void> {
  for (const unit of HA_UNITS) {
    await writer.run(["systemctl", "stop", "--no-block", unit], { timeoutMs: 20_000 });
    const off = await poll(85_000, 500, async () => ((await isOff(writer, unit)) ? true : undefined));
    if (!off) throw new Error(`${unit} did not stop`);
  }
}

/** Gives the error that says what stands now. */
async function backAgain(writer: Writer, leaving: Leaving, cause: unknown): Promise<UserError> {
  const back = await restore(writer, leaving).catch(reasonOf);
  const here =
    back === undefined
      ? "the change was rolled back, and it is still a cluster node"
      : `the rollback failed: ${back}`;
  return new UserError("E_LEAVE", `${leaving.node} could not leave its cluster; ${here}`, {
    likely: reasonOf(cause),
    fix: `on this node, check journalctl -u pve-cluster -u corosync, then run tailmox leave again. The configuration backup is in ${leaving.copies}`,
    cause,
  });
}

/** undefined when the member is there again. */
async function restore(writer: Writer, leaving: Leaving): Promise<string | undefined> {
  await endUnits(writer, ["pve-cluster", "corosync"]);
  await putBack(writer, leaving);
  await must(writer, ["systemctl", "start", "corosync", "pve-cluster"]);
  await writer.run(["systemctl", "start", ...HA_UNITS], { timeoutMs: 60_000 });
  const member = await poll(60_000, 500, async () => {
    const place = await readMembership(writer).catch(() => undefined);
    return place?.kind === "member" ? true : undefined;
  });
  return member ? undefined : "it had not rejoined the cluster after 60 s";
}

const must = orFail(
  (command, likely) =>
    new UserError("E_LEAVE", `${command} failed while this node was leaving its cluster`, {
      likely,
      fix: "on this node, check journalctl -u pve-cluster, then run tailmox leave again",
    }),
);
