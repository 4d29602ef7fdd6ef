/**
 * A live restore boots a VM from a Proxmox Backup Server at once, and copies its disks while it runs. It has to use the
 * real VMID, and therefore `qmrestore --force`, which deletes the disks that the configuration names. So that option only
 * ever meets a configuration that names no volume, and the record holds the real one meanwhile.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { editPveFile, movePveFile, type TextUpdate, updatePveFile } from "../../pve/files/write.ts";
import { liveRestoreCommand } from "../../pve/guests/backup-restore.ts";
import { disksOf, parseGuestConfig } from "../../pve/guests/config.ts";
import { configPath } from "../../pve/guests/guest.ts";
import { endedWell, listTasks } from "../../pve/guests/qm.ts";
import { putBackUid } from "../../pve/guests/taken-uids.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { UNDO } from "../../state/records/failover-file.ts";
import type { LiveRestore, RestoreRecord } from "../../state/records/restores.ts";
import { firewallPath, freeRestored, newRecord, putRecord } from "./restore.ts";
import type { Restore } from "./restore-plan.ts";
import { followUnit, readOutput, readUnit, removeUnit, startUnit } from "./restore-unit.ts";

export function isLive(record: RestoreRecord): record is LiveRestore {
  return record.live !== undefined;
}

/** Writes the record, while the guest still belongs to the failed node. */
export async function prepareLive(cluster: Cluster, restore: Restore): Promise<void> {
  const { guest } = restore;
  const host = await cluster.node(restore.node);
  const [config, firewall] = await Promise.all(
    [configPath(guest, guest.home), firewallPath(guest.id)].map((path) => readPveFile(host, path)),
  );
  if (config === undefined) {
    throw new UserError("E_RESTORE", `${guest.title} no longer belongs to ${guest.home}`, {
      likely: "it was moved or deleted after the plan was made",
      fix: "run the same command again",
    });
  }
  const record: LiveRestore = {
    ...(await newRecord(host, restore, guest.id)),
    isTest: false,
    live: { config, firewall },
  };
  await removeUnit(host, record);
  await putRecord(cluster, record, record);
}

const EMPTY = "#tailmox is restoring this VM from a backup.\nmemory: 128\n";

/** Starts the restore unless that has happened, and returns once the VM runs. Throws E_RESTORE. */
export async function startLive(
  cluster: Cluster,
  prepared: LiveRestore,
  onProgress: (message: string) => void,
): Promise<void> {
  const host = await cluster.node(prepared.node);
  const guest = { id: prepared.guest, tool: prepared.tool };
  const path = configPath(guest, host.name);
  let record = prepared;
  if (record.live.emptiedS === undefined) {
    // Somebody has brought the guest up by hand since the run that wrote the record.
    if (await cluster.guests.isRunning(host, guest)) return putRecord(cluster, record, undefined);
    await edit(host, path, `empty the configuration of guest ${guest.id}`, (text) => text && EMPTY);
    record = { ...record, live: { ...record.live, emptiedS: Math.floor(clock.now() / 1000) } };
    await putRecord(cluster, record, record);
    await syncNode(host);
  }
  const { state } = await readUnit(host, record);
  if (state === "absent" && (await readPveFile(host, path)) === EMPTY) {
    await startUnit(host, record, liveRestoreCommand(record));
  }
  const unit = await followUnit(host, record, onProgress, () => cluster.guests.isRunning(host, guest));
  if (unit.state !== "running") return finishLive(cluster, record, onProgress);
  await putBackFirewall(host, record);
  await putRecord(cluster, record, { ...record, live: { ...record.live, isFirewallBack: true } });
}

/** A restore is "broken" if it has begun, and has then failed or was forgotten in a reboot. */
export async function readLiveState(
  host: Host,
  record: LiveRestore,
): Promise<"unfinished" | "done" | "broken"> {
  const { guest: id, tool, live } = record;
  if (live.emptiedS === undefined) return "unfinished";
  const { state } = await readUnit(host, record);
  if (state === "done") return state;
  const isDue =
    state === "absent" && (await readPveFile(host, configPath({ id, tool }, host.name))) === EMPTY;
  return state === "running" || isDue ? "unfinished" : "broken";
}

/** Waits for the end of the restore. If it has failed, the guest returns to its own node. Throws E_RESTORE. */
export async function finishLive(
  cluster: Cluster,
  record: LiveRestore,
  onProgress: (message: string) => void,
): Promise<void> {
  const host = await cluster.node(record.node);
  const guest = { id: record.guest, tool: record.tool };
  const path = configPath(guest, host.name);
  const { state } = await followUnit(host, record, onProgress);
  const outcome = state === "done" ? "complete" : await readOutcome(cluster, host, record, state);
  if (outcome !== "failed") {
    await putBackFirewall(host, record);
    const notes = record.live.config.match(NOTES)?.[0] ?? "";
    await edit(host, path, `put back the notes of guest ${guest.id}`, (text) =>
      text?.replace(NOTES, () => notes),
    );
    // The restore has given it the uid in the backup, or a new one. A restore by hand may yet need that.
    if (outcome === "complete") await putBackUid(host, guest, parseGuestConfig(record.live.config));
    await putRecord(cluster, record, undefined);
    await removeUnit(host, record);
    if (outcome === "complete") return;
    throw new UserError(
      "E_RESTORE",
      `the live restore of guest ${guest.id} failed, but the VM has been used since`,
      {
        likely:
          "somebody or a reboot has started it, possibly on incomplete disks, so tailmox has deleted nothing",
        fix:
          `unless you have replaced its disks, save what you need from it, and then on ${host.name}: ` +
          `qm stop ${guest.id}; qmrestore ${record.backup} ${guest.id} --storage ${record.storage} --force 1`,
      },
    );
  }
  const output = state === "failed" ? await readOutput(host, record, 4) : `${host.name} was restarted`;
  await freeRestored(host, record);
  await putBackFirewall(host, record);
  await host.change(
    {
      what: `put back the configuration of guest ${guest.id}`,
      undo: UNDO,
      action: { verb: "put back", object: `the configuration of guest ${guest.id}` },
    },
    async (writer) => {
      await updatePveFile(writer, path, (text) => text && record.live.config);
      await movePveFile(writer, path, configPath(guest, record.from));
    },
  );
  await putRecord(cluster, record, undefined);
  await removeUnit(host, record);
  throw new UserError("E_RESTORE", `the live restore of guest ${guest.id} failed on ${host.name}`, {
    likely: output,
    fix:
      `the guest belongs to ${record.from} again. If that node is still down, correct the cause and run the same command again. ` +
      "If it is back, tailmox failover shows the state of the guest's disks there",
  });
}

/** The comments at the top of a configuration. */
const NOTES = unix(/^(?:#.*\n)*/);

/**
 * Judges a restore whose unit reports no success. It is complete if it ended before a reboot, if somebody has restored the
 * guest by hand, or if there is no trace of a failure. The disks of one that "failed" may be deleted. They are "used" if
 * they may hold new data. Throws E_RESTORE during a restore by hand.
 */
async function readOutcome(cluster: Cluster, host: Host, record: LiveRestore, state: string) {
  const guest = { id: record.guest, tool: record.tool };
  const { emptiedS = 0 } = record.live;
  // The margin allows for the clocks of two nodes.
  const tasksOf = (type: string) => listTasks(host, host.name, type, emptiedS - 60, ["--vmid", guest.id]);
  const isGood = ({ status = "" }: { status?: string | undefined }) => endedWell(status);
  const restores = await tasksOf("qmrestore");
  if (restores.some(({ status }) => status === "RUNNING")) {
    throw new UserError("E_RESTORE", `another restore of guest ${guest.id} is running on ${host.name}`, {
      likely: "somebody has started it by hand",
      fix: "wait for it to end, then run the same command again",
    });
  }
  if (restores.some(isGood)) return "complete";
  const config = parseGuestConfig((await readPveFile(host, configPath(guest, host.name))) ?? "");
  // The task list keeps only the newest tasks, so after some time it shows neither the restore nor a start.
  if (restores.length === 0 && config.settings.get("lock") !== "create") {
    if (state === "absent") return "complete";
    if (disksOf(config).length > 0) return "used";
  }
  const isUsed = (await cluster.guests.isRunning(host, guest)) || (await tasksOf("qmstart")).some(isGood);
  return isUsed ? "used" : "failed";
}

/** qmrestore replaces the guest's firewall rules by those in the backup. */
async function putBackFirewall(host: Host, { guest, live }: LiveRestore): Promise<void> {
  if (live.isFirewallBack) return;
  await edit(host, firewallPath(guest), `put back the firewall rules of guest ${guest}`, () => live.firewall);
}

async function edit(host: Host, path: string, what: string, update: TextUpdate): Promise<void> {
  const text = await readPveFile(host, path);
  if (update(text) !== text) await editPveFile(host, path, what, update, UNDO);
}
