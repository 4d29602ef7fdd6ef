import { START_TAG, WAIT_TAG } from "../../../src/state/records/no-quorum.ts";
import { setStartMode } from "../isolated-boot.ts";
import { setOption } from "../programs/guests.ts";
import { setModuleFit } from "../programs/no-quorum.ts";
import { makeRouter } from "../programs/routers.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { type BeforeBoot, type Event, type History, pick } from "./history.ts";
import type { Setup } from "./setup.ts";

/* What decides whether a guest starts without quorum. boot-invariants.ts checks the outcome. */

const TAGS = { start: START_TAG, wait: WAIT_TAG };

export async function prepareBoots(
  sim: Simulator,
  { guests, qdevice, startMode = "off", slowStartS = 0 }: History,
): Promise<void> {
  const node = sim.node("pve1");
  for (const [index, { tag, upS, isRouter }] of guests.entries()) {
    const id = String(100 + index);
    if (tag) setOption(node, id, "tags", TAGS[tag]);
    if (upS) setOption(node, id, "startup", `order=${index + 1},up=${upS}`);
    if (isRouter) makeRouter(node, id);
  }
  if (qdevice === "at home") sim.qdeviceSite = node.site.id;
  sim.slowStartMs = 1_000 * slowStartS;
  await setStartMode(sim, startMode);
}

export function isRouter({ routers }: Simulator, id: string): boolean {
  return [...routers.values()].some(({ guest }) => guest === id);
}

/** The owner does nothing by hand that keeps a router from starting, because tailmox could only warn of it. */
export function doBeforeBoot(setup: Setup, kind: BeforeBoot, event: Event): void {
  const { sim, ids } = setup;
  const id = pick(ids, event.guest) ?? "";
  const node = sim.nodes.find(
    (one) => one.canWrite && one.running.has(id) && one.db.guests.get(id)?.node === one.name,
  );
  if (!node || /^lock:/m.test(node.read(node.db.guests.get(id)?.path ?? "") ?? "")) return;
  if (kind === "update Proxmox" ? sim.routers.size > 0 : isRouter(sim, id) && kind !== "crash in a backup")
    return;
  sim.log.push(`-- ${kind}: ${id} on ${node.name}`);
  if (kind === "update Proxmox") setModuleFit(node, event.other % 2 === 1);
  if (kind === "tag a guest")
    setOption(node, id, "tags", pick([WAIT_TAG, START_TAG, null], event.other) ?? null);
  if (kind === "crash in a backup") crashWithLock(node, id, "backup");
  if (kind !== "crash in a migration") return;
  setup.invariants.skippedAtBoot.add(id);
  crashWithLock(node, id, "migrate");
}

function crashWithLock(node: SimNode, id: string, lock: string): void {
  setOption(node, id, "lock", lock);
  node.sync();
  node.crash();
}
