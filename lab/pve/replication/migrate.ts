import { runOk } from "../../../scripts/run-ok.ts";
import { run } from "../../../src/host/run.ts";
import { PveError } from "../errors.ts";
import { assertBridges, handOverCards, hasGuestNetwork, takeOverCards } from "../guests/cards.ts";
import { drivesOf } from "../guests/drives.ts";
import { killProcess, runningVm, startProcess } from "../guests/running.ts";
import { parseVmConfig, type Section } from "../guests/vm-config.ts";
import { assertUnlocked, changeVm, loadVm, moveVm, unlocked } from "../guests/vm-files.ts";
import { readText } from "../node/files.ts";
import type { PveNode } from "../node/pve-node.ts";
import { assertQuorate } from "../node/quorum.ts";
import { runTask } from "../tasks/task.ts";
import { guestOf, ownJobs, putJob, readState } from "./jobs.ts";
import { onMember, runJob } from "./run.ts";

type Log = (line: string) => void;

/** How long a live migration copies memory, and how long Proxmox tidies up after the VM has changed hosts. */
const COPY_MS = 2_000;
const CLEANUP_MS = 6_000;

/** `qm migrate` of a VM without disks, or to a member that has its replica. As in Proxmox, a disabled job runs, too. */
export async function migrate(node: PveNode, vmid: number, target: string, online: boolean): Promise<void> {
  const kind = { type: "qmigrate", id: String(vmid), user: "root@pam" };
  const now = () => new Date().toISOString().slice(0, 19).replace("T", " ");
  const { status } = await runTask(
    node,
    kind,
    (output) => migrateVm(node, vmid, target, online, (line) => output.print(`${now()} ${line}\n`)),
    { echo: online },
  );
  if (status !== "OK") throw new PveError(status);
}

async function migrateVm(node: PveNode, vmid: number, target: string, online: boolean, log: Log) {
  await assertQuorate(node);
  const config = await loadVm(node, vmid);
  assertUnlocked(config);
  const running = await runningVm(node, vmid);
  if (running && !online) throw new PveError("can't migrate running VM without --online");
  const jobs = (await ownJobs(node)).filter((one) => guestOf(one) === String(vmid));
  const job = jobs.find((one) => one.target === target);
  if (!job && drivesOf(config.current).length > 0)
    throw new PveError("the lab's mock migrates only to a member that has a replica");
  log(`starting migration of VM ${vmid} to node '${target}'`);
  if (job) {
    await runJob(node, job);
    log("end replication job");
  }
  const state = job && JSON.stringify({ [`local/${node.name}`]: await readState(node, job) });
  if (running) await switchHosts(node, vmid, running.pid, target, log);
  else await moveVm(node, vmid, target);
  for (const one of jobs)
    await putJob(node, one.id, { source: target, target: one === job ? node.name : one.target });
  if (state) await runOk([...onMember(target), "pvesr", "set-state", String(vmid), `'${state}'`]);
  if (running) {
    await Bun.sleep(CLEANUP_MS);
    await runOk([...onMember(target), "qm", "unlock", String(vmid)]);
  }
  log("migration finished successfully");
}

/** The VM keeps running here if it does not start on the target. */
async function switchHosts(node: PveNode, vmid: number, pid: number, target: string, log: Log) {
  const onTarget = (stage: "start" | "resume") =>
    [...onMember(target), "qm", "incoming", String(vmid), node.name, stage] as const;
  const { current } = await changeVm(node, vmid, (config) => ({
    ...config,
    current: { ...config.current, lock: "migrate" },
  }));
  log(`starting VM ${vmid} on remote node '${target}'`);
  const started = await run(onTarget("start"));
  if (started.exitCode !== 0) {
    log(`[${target}] ${started.stderr.trim()}`);
    log("ERROR: online migrate failure - remote command failed with exit code 255");
    await changeVm(node, vmid, (config) => ({ ...config, current: unlocked(config.current) }));
    throw new PveError("migration problems");
  }
  log(`starting online/live migration on unix:/run/qemu-server/${vmid}.migrate`);
  await Bun.sleep(COPY_MS);
  if (await hasGuestNetwork(node)) await handOverCards(vmid, pid, current);
  log("migration status: completed");
  await killProcess(node, vmid);
  await moveVm(node, vmid, target);
  await runOk(onTarget("resume"));
}

/** The target's part of a live migration. Proxmox has `qm start --migratedfrom` and `qm mtunnel` for it. */
export async function receiveVm(node: PveNode, vmid: number, source: string, stage: string): Promise<void> {
  const settings = await incomingSettings(node, vmid, source);
  if (stage === "start") {
    await assertBridges(node, settings);
    await startProcess(node, vmid, { source });
    return;
  }
  const running = await runningVm(node, vmid);
  if (!running) throw new PveError(`VM ${vmid} not running`);
  if (await hasGuestNetwork(node)) await takeOverCards(vmid, running.pid, settings);
}

/** This node may not have heard yet that the file has moved. */
async function incomingSettings(node: PveNode, vmid: number, source: string): Promise<Section> {
  const text = await readText(node, `/etc/pve/nodes/${source}/qemu-server/${vmid}.conf`);
  return (text === undefined ? await loadVm(node, vmid) : parseVmConfig(text)).current;
}
