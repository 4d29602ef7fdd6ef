/**
 * Renames a standalone host while its guests run (docs/dev/facts/proxmox.md#renaming-a-host). Until /etc/hostname is written,
 * things are only added, so the host boots under its old name. From then on it boots under the new one, and a unit moves
 * the guests before Proxmox starts them. Every part can be repeated, which also finishes a rename that the owner began.
 */

import { basename } from "node:path/posix";
import { planRestoredHosts, readHosts } from "../../cluster/access/hosts-steps.ts";
import { renameInHosts, resolveIn } from "../../cluster/hosts-file.ts";
import { UserError } from "../../errors.ts";
import { type Argv, backupPath, type Host, type Reader, type Writer } from "../../host/host.ts";
import { resolveName } from "../../host/network.ts";
import { programSteps } from "../../host/program.ts";
import { PROGRAM } from "../../host/programs.ts";
import { type Failure, runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { installUnit, isActive, removeUnit, unitFile, unitPath } from "../../host/unit.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { makePveDirectories, movePveFile, removePveDirectory, updatePveFile } from "../../pve/files/write.ts";
import { configFolders, configPath, readConfigFiles } from "../../pve/guests/guest.ts";
import { readMembers } from "../../pve/membership.ts";
import { readCorosyncFiles, readNodeName } from "../../pve/node.ts";
import { LOCAL_REFERENCES, PVE_REFERENCES, type Rename, renamedHostname } from "../../pve/node-references.ts";
import { syncDisk, untilProxmoxAnswers } from "../../pve/publish-address.ts";
import { renewCertificate } from "../../pve/pvecm.ts";
import { openState, writeState } from "../../state/records/access.ts";
import { RENAME_STATE } from "../../state/records/before-join.ts";
import { renameDevice } from "../steps/rename-device.ts";

/** The device comes first, because nothing would remember it once the host's rename is complete. */
export async function planRename(host: Host, rename: Rename, why?: string): Promise<Step[]> {
  const device = renameDevice(rename.from, rename.to);
  return [...((await device.check?.(host)) ? [] : [device]), renameHost(rename, why)];
}

export function renameHost(rename: Rename, why?: string): Step {
  const { from, to } = rename;
  return {
    name: "rename",
    title: `rename this host from ${from} to ${to}, while its guests keep running`,
    ...(why !== undefined && { why }),
    usually: "usually under 1 min",
    async do(host, onProgress) {
      // The unit needs an executable that is still there after a reboot.
      for (const step of await programSteps(host)) await step.do(host, onProgress);
      return host.change(
        { what: `rename ${from} to ${to}`, undo: `tailmox undo --rename ${from}` },
        async (writer) => {
          if (await mayBeClustered(writer)) throw failed("the last check", "this host is now in a cluster");
          const backup = backupPath("rename");
          await run(writer, ["install", "-d", "-m", "0700", backup]);
          await prepare(writer, rename, backup);
          onProgress("changing the name");
          await switchName(writer, rename);
          onProgress("reloading Proxmox's services");
          await reloadServices(writer);
          await removeOldName(writer, rename, backup);
          return `this host is now ${to}; its old files are in ${backup}`;
        },
      );
    },
  };
}

/** In a cluster, the directory with the old name may be another node's. */
export async function mayBeClustered(reader: Reader): Promise<boolean> {
  return (await readCorosyncFiles(reader)).length > 0 || (await readMembers(reader))?.cluster !== undefined;
}

/** The addresses that pmxcfs would accept for a name. */
async function addressesOf(reader: Reader, name: string): Promise<string[]> {
  return (await resolveName(reader, name)).filter((one) => !one.startsWith("127.") && one !== "::1");
}

/** The name that the host has after its next boot. */
export async function readBootName(reader: Reader): Promise<string | undefined> {
  const lines = ((await reader.text("/etc/hostname")) ?? "").split("\n").map((line) => line.trim());
  return lines.find((line) => line !== "" && !line.startsWith("#"));
}

/** Proxmox generates the other files of a node. Without host.fw, the firewall could lock the owner out. */
const NODE_FILES = ["config", "host.fw", "host.fw.new", "pveproxy-ssl.key", "pveproxy-ssl.pem"];

/** The graphs of a node and of its storages, in Proxmox VE 8 and 9. Failing to keep them does not stop a rename. */
const GRAPHS = ["pve2-node", "pve2-storage", "pve-node-9.0", "pve-storage-9.0"].map(
  (name) => `/var/lib/rrdcached/db/${name}`,
);

async function prepare(writer: Writer, rename: Rename, backup: string): Promise<void> {
  const { from, to } = rename;
  await addName(writer, rename, backup);
  await writeState(writer, RENAME_STATE, { from, to });
  const unit = unitFile(UNIT, unitText());
  await installUnit(writer, { files: [unit], enable: [unit], failure: failed });
  if (!(await readMembers(writer))) await restartPmxcfs(writer);
  const isSwitched = (await readNodeName(writer)) === to;
  await makePveDirectories(writer, configFolders(to));
  for (const name of NODE_FILES) {
    const old = await readPveFile(writer, `/etc/pve/nodes/${from}/${name}`);
    // The file under the name that is in use is the current one.
    if (old) await updatePveFile(writer, `/etc/pve/nodes/${to}/${name}`, (now) => (isSwitched && now) || old);
  }
  for (const folder of isSwitched ? [] : await graphsOf(writer, from))
    await writer.run(["cp", "-aT", `${folder}/${from}`, `${folder}/${to}`], { timeoutMs: 60_000 });
  await syncDisk(writer);
}

/** pmxcfs does not start unless the host's name resolves, so both names must. */
async function addName(writer: Writer, rename: Rename, backup: string): Promise<void> {
  const { from, to } = rename;
  const before = await readHosts(writer);
  await writer.write(`${backup}/hosts`, before, 0o600);
  // After a failed join, `undo` restores the file from its newest backup, which must then have the new name.
  const original = await planRestoredHosts(writer, from).catch(() => undefined);
  if (original) await writer.write(backupPath("hosts"), renameInHosts(original.text, rename), 0o600);
  let text = renameInHosts(before, rename, { keepsOld: true });
  if (resolveIn(text, to).length === 0 && (await addressesOf(writer, to)).length === 0) {
    const [address] = await addressesOf(writer, from);
    if (address) text = `${address} ${to}\n${text}`;
  }
  if (text !== before) await writer.write("/etc/hosts", text, 0o644);
  if ((await addressesOf(writer, to)).length === 0)
    throw failed(
      `resolving ${to}`,
      `/etc/hosts needs the line "ADDRESS ${to}", with this host's LAN address`,
    );
}

async function switchName(writer: Writer, rename: Rename): Promise<void> {
  const { to } = rename;
  const renamed = renamedHostname((await readBootName(writer)) ?? to, rename);
  const hostname = renamed.split(".")[0] === to ? renamed : to;
  await writer.write("/etc/hostname", `${hostname}\n`, 0o644);
  await run(writer, ["hostname", hostname]);
  await moveGuests(writer, rename);
  // The firewall drops the rules of guests that are not under the name that it knows.
  await reload(writer, ["pve-firewall"]);
  if ((await readMembers(writer))?.nodeName !== to) await restartPmxcfs(writer);
  if ((await readMembers(writer))?.nodeName !== to)
    throw failed("restarting pve-cluster", `it does not use the name ${to}`);
  for (const [path, edit] of LOCAL_REFERENCES) {
    const text = await writer.text(path);
    if (text && edit(text, rename) !== text) await writer.write(path, edit(text, rename), 0o644);
  }
}

/** pmxcfs neither renames a directory that has files, nor accepts a copy of a guest's configuration. */
async function moveGuests(writer: Writer, rename: Rename): Promise<void> {
  for (const guest of await readConfigFiles(writer, rename.from))
    await movePveFile(writer, configPath(guest, rename.from), configPath(guest, rename.to));
  for (const [path, edit] of PVE_REFERENCES)
    await updatePveFile(writer, path, (text) => text && edit(text, rename));
}

async function restartPmxcfs(writer: Writer): Promise<void> {
  await writer.run(["systemctl", "reset-failed", "pve-cluster"], { timeoutMs: 20_000 });
  await run(writer, ["systemctl", "restart", "pve-cluster"]);
  await untilProxmoxAnswers(writer);
}

/** Each daemon caches the name. pve-guests must never be among them, because stopping it shuts down all guests. */
async function reloadServices(writer: Writer): Promise<void> {
  await reload(writer, ["proxmox-firewall"]);
  await renewCertificate(writer, failed);
  await reload(writer, [
    ...["pvedaemon", "pveproxy", "spiceproxy", "pvestatd", "pvescheduler"],
    ...["pve-ha-lrm", "pve-ha-crm", "postfix"],
  ]);
}

/** A reload executes a Proxmox daemon again, and keeps its firewall rules and the web shell in which tailmox may run. */
async function reload(writer: Writer, units: readonly string[]): Promise<void> {
  for (const unit of units) {
    if (!(await isActive(writer, unit))) continue;
    const argv = ["systemctl", "try-reload-or-restart", unit] as const;
    // The unit of a broken mail system may still count as active.
    await (unit === "postfix" ? writer.run(argv, { timeoutMs: 60_000 }) : run(writer, argv));
  }
}

async function removeOldName(writer: Writer, rename: Rename, backup: string): Promise<void> {
  const { from } = rename;
  // A daemon may have written a configuration under the old name before it was reloaded.
  await moveGuests(writer, rename);
  if ((await writer.list("/etc/pve/nodes")).includes(from)) {
    const directory = `/etc/pve/nodes/${from}`;
    await run(writer, ["cp", "-rT", directory, `${backup}/node`]);
    await syncDisk(writer);
    if ((await readConfigFiles(writer, from)).length > 0)
      throw failed(`emptying ${directory}`, "a guest was created there in the meantime");
    await removePveDirectory(writer, directory);
  }
  // After the join, they would be shown as the graphs of the node that has this name.
  for (const folder of await graphsOf(writer, from))
    await writer.run(["mv", "-T", `${folder}/${from}`, `${backup}/${basename(folder)}`], {
      timeoutMs: 60_000,
    });
  await writer.write("/etc/hosts", renameInHosts(await readHosts(writer), rename), 0o644);
  await syncDisk(writer);
  await removeUnit(writer, { disable: [UNIT], files: [unitPath(UNIT), RENAME_STATE.path] });
}

async function graphsOf(reader: Reader, node: string): Promise<string[]> {
  const names = await Promise.all(GRAPHS.map((folder) => reader.list(folder)));
  return GRAPHS.filter((_, index) => names[index]?.includes(node));
}

const UNIT = "tailmox-rename.service";

function unitText(): string {
  return `[Unit]
Description=Move the guests to this host's new name after an interrupted rename (tailmox)
After=pve-cluster.service
Before=pve-guests.service

[Service]
Type=oneshot
TimeoutStartSec=300
ExecStart=${PROGRAM} guard rename

[Install]
WantedBy=multi-user.target
`;
}

/** Lets the guests start on a host that has booted under its new name. The owner's next run does the rest. */
export async function moveGuestsAtBoot(host: Host): Promise<void> {
  const rename = await openState(host, RENAME_STATE).read();
  if (!rename || (await mayBeClustered(host)) || (await readNodeName(host)) !== rename.to) return;
  const change = { what: `move the guests to ${rename.to}`, undo: `tailmox undo --rename ${rename.from}` };
  await host.change(change, async (writer) => {
    await makePveDirectories(writer, configFolders(rename.to));
    await moveGuests(writer, rename);
  });
}

function run(writer: Writer, argv: Argv) {
  return runOrThrow(writer, argv, failed, { timeoutMs: 180_000 });
}

const failed = ((action: string, likely: string) =>
  new UserError("E_NAMES_FAILED", `the rename of this host is unfinished, because ${action} failed`, {
    likely,
    fix: "correct the cause, then run the same command again to finish it",
  })) satisfies Failure;
