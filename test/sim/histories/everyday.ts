import { volumesOf } from "../../../src/pve/guests/config.ts";
import { backupsOf } from "../programs/backups.ts";
import { isContainer, parsedOn } from "../programs/guest-tasks.ts";
import { isManaged, startGuest } from "../programs/guests.ts";
import { ignoreExit } from "../programs/replication.ts";
import { findVolume, localStorageOf } from "../storages.ts";
import type { SimNode } from "../world.ts";
import { type Event, type Everyday, pick } from "./history.ts";
import type { Setup } from "./setup.ts";

/*
 * Proxmox's slow tasks in the random histories. tailmox's services and a command in the background meet their
 * intermediate states, but the next event waits for their end.
 */

interface Owner {
  readonly setup: Setup;
  readonly node: SimNode;
  readonly id: string;
  readonly isCt: boolean;
  /** Runs `qm` or `pct`. */
  tool(...args: string[]): Promise<unknown>;
  /** Stops the guest for the work, and starts it again. */
  whileStopped(work: () => Promise<unknown>): Promise<void>;
}

/** Returns how it ended. */
export async function doEveryday(setup: Setup, kind: Everyday, event: Event): Promise<string> {
  const { sim, ids, invariants } = setup;
  const id = pick(ids, event.guest) ?? "";
  const hosts = sim.nodes.filter(
    (one) => one.canWrite && one.running.has(id) && one.db.guests.get(id)?.node === one.name,
  );
  const node = pick(hosts, event.node);
  if (!node || isManaged(node, id) || parsedOn(node, id).settings.has("lock")) return "nothing to do";
  sim.log.push(`-- ${kind}: ${id} on ${node.name}`);
  const isCt = isContainer(node, id);
  const tool = (...args: string[]) => sim.exec(node, node.system, [isCt ? "pct" : "qm", ...args]);
  const whileStopped = async (work: () => Promise<unknown>) => {
    const wasShutDown = invariants.shutDown.has(id);
    invariants.shutDown.add(id);
    await tool("stop", id);
    await work().finally(() => node.atOwnTime(() => startGuest(node, id)));
    if (!wasShutDown) invariants.shutDown.delete(id);
  };
  const work = ACTIONS[kind]({ setup, node, id, isCt, tool, whileStopped }).then(
    () => "completed",
    (error: unknown) => {
      ignoreExit(error);
      sim.log.push(`-- ${error}`);
      return "refused";
    },
  );
  // A task never ends if its node is reset meanwhile.
  const end = await Promise.race([work, sim.wait(300_000).then(() => "killed")]);
  for (const one of node.ring) one.sync();
  return end;
}

const disksOf = ({ node, id }: Owner) => volumesOf(parsedOn(node, id));
const secondSlot = ({ isCt }: Owner) => (isCt ? "mp1" : "scsi1");

function giveUp({ setup, node }: Owner, volid: string): void {
  setup.invariants.writes.giveUp(findVolume(node, volid)?.data ?? []);
}

/** A VM's disks can be changed while it runs. */
const changeDisks = (owner: Owner, work: () => Promise<unknown>) =>
  owner.isCt ? owner.whileStopped(work) : work();

async function removeDisk(owner: Owner): Promise<void> {
  const { id, tool } = owner;
  const { volid = "" } = disksOf(owner).find(({ slot }) => slot === secondSlot(owner)) ?? {};
  await changeDisks(owner, () => tool("set", id, "--delete", secondSlot(owner)));
  giveUp(owner, volid);
  await tool("set", id, "--delete", disksOf(owner).find((one) => one.volid === volid)?.slot ?? "unused0");
}

const ACTIONS: Record<Everyday, (owner: Owner) => Promise<unknown>> = {
  "remove a disk": removeDisk,
  async "replace a disk"(owner) {
    if (disksOf(owner).some(({ slot }) => slot === secondSlot(owner))) await removeDisk(owner);
    await owner.tool("set", owner.id, `--${secondSlot(owner)}`, `${localStorageOf(owner.node)}:1`);
  },
  "move a disk": (owner) =>
    changeDisks(owner, async () => {
      const { id, isCt, tool } = owner;
      const { slot = "" } = disksOf(owner).findLast(({ role }) => role !== "unused") ?? {};
      const [own, other] = [localStorageOf(owner.node), owner.node.hasZfsPool ? "local-lvm" : "shared"];
      for (const storage of isCt ? [own] : [other, own])
        await tool(isCt ? "move-volume" : "move-disk", id, slot, storage, "--delete", "1");
    }),
  async "make a template of a clone"(owner) {
    const { setup, id, tool } = owner;
    const copy = String(1_000 + Number(setup.sim.nextSerial()));
    await changeDisks(owner, () => tool("clone", id, copy));
    await tool("set", copy, "--onboot", "0");
    await tool("template", copy);
    // Its copy of the guest's writes would hide their loss.
    await tool("destroy", copy, "--purge");
  },
  "back up": ({ setup, node, id }) => setup.sim.exec(node, node.system, ["vzdump", id]),
  "restore a backup"(owner) {
    const { setup, node, id, isCt, tool } = owner;
    const { choices } = setup.invariants;
    // Restoring an instance that a failover has replaced does not reverse that failover.
    const isChosen = choices.violation(id, node) === undefined;
    const archive = backupsOf(setup.sim, id).at(-1) ?? "";
    return owner.whileStopped(async () => {
      for (const { volid } of disksOf(owner)) giveUp(owner, volid);
      await tool(
        ...(isCt ? ["restore", id, archive] : ["create", id, "--archive", archive]),
        "--force",
        "1",
        "--storage",
        localStorageOf(node),
      );
      // docs/howto/guest-network.md asks for this.
      if (setup.network) await setup.sim.wait(70_000);
      // The other side may have failed the guest over meanwhile.
      if (isChosen && choices.isKnownTo(id, node)) choices.announce(id, "backup", [node]);
    });
  },
};
