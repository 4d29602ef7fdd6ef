import { TEST_UNIT } from "../../../src/state/records/scheduled-tests.ts";
import { Database } from "../database.ts";
import { authorize } from "../programs/join.ts";
import { ignoreExit, isLocked, jobsOf } from "../programs/replication.ts";
import { replaceProgram, stopUnit } from "../programs/systemd.ts";
import { keyOf, localStorageOf } from "../storages.ts";
import { isFull } from "../thin-pools.ts";
import type { SimNode } from "../world.ts";
import { ANY, type Event, pick, type Upkeep } from "./history.ts";
import type { Setup } from "./setup.ts";
import { runStep } from "./timer.ts";

/** The everyday changes that the step has to follow, and the accidents that it has to survive. */
export async function doUpkeep(setup: Setup, kind: Upkeep, event: Event): Promise<void> {
  const node = pick(
    setup.sim.nodes.filter(({ isOn, isStandalone }) => isOn && !isStandalone),
    event.node,
  );
  if (node) await ACTIONS[kind](setup, node, event);
}

const ACTIONS: Record<Upkeep, (setup: Setup, node: SimNode, event: Event) => unknown> = {
  "kill the step"({ sim }, node, { other }) {
    sim.log.push(`-- the step runs on ${node.name} and its peers, for ${other + 1} changes`);
    for (const one of node.ring) void runStep(sim, one, other + 1);
  },
  /** The next event then meets a clone. */
  async "wait for a test"({ sim }) {
    const hasClone = () => sim.nodes.some(({ running }) => [...running.keys()].some((id) => id.length === 9));
    for (let waitedS = 0; waitedS < 120 && !hasClone(); waitedS += 2) await sim.wait(2_000);
  },
  "kill the tests"({ sim }) {
    sim.log.push("-- kill the tests");
    for (const node of sim.nodes) stopUnit(node, TEST_UNIT);
  },
  "create a guest": createGuest,
  "delete a job": deleteJob,
  "update the package": updatePackage,
  reinstall,
};

async function createGuest(
  { sim, ids, invariants, network, step }: Setup,
  node: SimNode,
  { other, guest }: Event,
) {
  if (!node.canWrite || network) return;
  const id = String(100 + ids.length);
  sim.log.push(`-- create guest ${id} on ${node.name}`);
  if (other === ANY)
    for (const one of node.ring)
      if (one !== node) step?.plantVolume(one, keyOf(one, `${localStorageOf(one)}:vm-${id}-disk-0`));
  if ([...node.thinPools.keys()].some((pool) => isFull(node, pool))) return;
  await node.atOwnTime(() => sim.addGuest(id, { on: node.name, kind: guest === 0 ? "vm" : "ct" }));
  ids.push(id);
  if (node.ring.length < node.db.nodeNames.length) invariants.createdInOutage.add(id);
  invariants.choices.add(id, node.ring);
}

async function deleteJob({ sim, ids, step }: Setup, _: SimNode, { guest, other }: Event) {
  const id = pick(ids.toReversed(), guest) ?? "";
  const node = sim.nodes.find((one) => one.canWrite && one.db.guests.get(id)?.node === one.name);
  const job = node && pick(jobsOf(node.db, id), other);
  if (!job || isLocked(node, id)) return;
  sim.log.push(`-- delete job ${job.id} on ${node.name}`);
  const done = step?.watchRemoval(node, id);
  const deletion = sim.exec(node, node.system, ["pvesr", "delete", job.id, "--force", "1"]).catch(ignoreExit);
  await Promise.race([deletion, sim.wait(2_000)]);
  for (const one of node.ring) one.sync();
  done?.();
}

/** The installed scripts and units become those of an earlier release, and then the package's postinst runs. */
function updatePackage({ sim }: Setup, node: SimNode): void {
  sim.log.push(`-- update the package on ${node.name}`);
  for (const [path, text] of node.files) if (OF_THE_RELEASE.test(path)) node.files.set(path, text + OUTDATED);
  replaceProgram(node);
  sim.exec(node, node.startProcess(), ["tailmox", "config", "apply", "--updated"]).catch(ignoreExit);
}

const OF_THE_RELEASE =
  /^\/var\/lib\/tailmox\/(?:protect\.sh|periods\.pl)$|^\/etc\/systemd\/system\/tailmox-(?:protect|compare|config|takeover|copy|network|thin)\.\w+$/;
export const OUTDATED = "# An earlier release wrote this.\n";

/** A removed node returns as an empty host of the same name, which may log in to the others. */
function reinstall({ sim, removed, invariants }: Setup, member: SimNode): void {
  const [node] = removed;
  const isListed = sim.nodes.some((one) => one !== node && one.db.nodeNames.includes(node?.name ?? ""));
  if (!node || isListed || !member.canWrite) return;
  sim.log.push(`-- reinstall ${node.name}`);
  removed.delete(node);
  invariants.writes.eraseDisks(node);
  for (const path of node.files.keys())
    if (/tailmox|corosync|known_hosts/.test(path)) node.files.delete(path);
  node.files.set("/etc/hosts", `${node.lanAddress} ${node.name}\n`);
  const fresh = new Database();
  for (const path of ["/etc/pve/storage.cfg", `/etc/pve/nodes/${node.name}/ssh_known_hosts`])
    fresh.files.set(path, node.db.files.get(path) ?? "");
  Object.assign(node, { db: fresh, durable: fresh.clone(), island: member.island });
  node.boot();
  for (const one of [node, member]) authorize(one, node);
}
