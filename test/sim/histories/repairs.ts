import { type Database, MASTER_CONF } from "../database.ts";
import { isManaged, moveConfig, startGuest } from "../programs/guests.ts";
import { ignoreExit } from "../programs/replication.ts";
import { routesOf } from "../programs/routes.ts";
import type { SimNode } from "../world.ts";
import { PASSWORDS, USERS } from "./edits.ts";
import { type Event, pick, type Repair } from "./history.ts";
import type { Setup } from "./setup.ts";

/* What owners do to a cluster in trouble, as Proxmox's manual and forum advise, and without telling tailmox. */

export async function doRepair(setup: Setup, kind: Repair, event: Event): Promise<string> {
  const { sim } = setup;
  const id = pick(setup.ids, event.guest) ?? "";
  const { isFit, act } = REPAIRS[kind];
  const node = pick(
    sim.nodes.filter((one) => one.isOn && one.isMounted && !one.isStandalone && isFit(one, id)),
    event.node,
  );
  if (!node) return "nothing to do";
  sim.log.push(`-- ${kind} on ${node.name}`);
  const work = Promise.try(act, setup, node, id).then(
    () => "completed",
    (error: unknown) => {
      ignoreExit(error);
      return "refused";
    },
  );
  // A program never ends if its node is reset meanwhile.
  return Promise.race([work, sim.wait(60_000).then(() => "killed")]);
}

interface Action {
  isFit(node: SimNode, id: string): boolean;
  act(setup: Setup, node: SimNode, id: string): unknown;
}

const REPAIRS: Record<Repair, Action> = {
  "force quorum": {
    isFit: ({ isQuorate }) => !isQuorate,
    async act({ sim, ids, invariants }, node) {
      await sim.exec(node, node.system, ["pvecm", "expected", String(node.ring.length)]);
      for (const one of node.ring) invariants.forcedByHand.add(one);
      for (const id of ids) invariants.instances.allowTwice(id);
    },
  },
  "move all by hand": { isFit: (node) => node.canWrite && strandedGuests(node).length > 0, act: moveAll },
  "shut down the copy": {
    isFit: ({ canWrite, running, db, name }, id) =>
      canWrite && name !== "pve1" && running.has(id) && db.guests.get(id)?.node === name,
    async act({ sim, invariants }, node, id) {
      await sim.exec(node, node.system, ["qm", "shutdown", id]);
      invariants.shutDown.add(id);
    },
  },
  "add a user": {
    isFit: ({ canWrite }) => canWrite,
    act({ sim, invariants: { edits } }, node) {
      const name = `admin${sim.nextSerial()}`;
      edits.write(node, USERS, (text) => `${text}user:${name}@pve:1:0::::::\n`);
      edits.write(node, PASSWORDS, (text) => `${text}${name}:$5$salt$${name}:\n`);
      for (const one of node.ring) one.sync();
    },
  },
  "delete a user": {
    isFit: (node) => node.canWrite && newestUser(node) !== undefined,
    act({ invariants: { edits } }, node) {
      const line = new RegExp(`^(?:user:)?${newestUser(node)}\\b.*\n`, "m");
      for (const path of [USERS, PASSWORDS]) edits.write(node, path, (text) => text.replace(line, ""));
      for (const one of node.ring) one.sync();
    },
  },
  "back up the roots": {
    isFit: ({ canWrite }) => canWrite,
    act({ sim }, { ring }) {
      for (const node of ring)
        roots.set(node, {
          db: node.db.clone(),
          files: [...node.files].filter(([path]) => ON_ROOT.test(path)),
          routes: routesOf(sim).advertised.get(node) ?? [],
        });
    },
  },
  "roll back a root": { isFit: (node) => hasBackup(node) && node.ring.length > 1, act: rollBackRoot },
  "restore config.db": {
    // The manual has the owner log in to every node.
    isFit: (node) => hasBackup(node) && node.world.nodes.every((one) => !one.isOn || node.ring.includes(one)),
    act: restoreDatabase,
  },
};

function newestUser(node: SimNode): string | undefined {
  return node
    .read(USERS)
    ?.match(/admin\d+/g)
    ?.at(-1);
}

/** A node that has left the cluster has taken its guests along. */
function strandedGuests(node: SimNode): string[] {
  return [...node.db.guests].flatMap(([id, { node: home }]) =>
    node.ring.some(({ name }) => name === home) || node.world.node(home).isStandalone || isManaged(node, id)
      ? []
      : id,
  );
}

/** `mv` with a wildcard takes guests without a replica too, and the missing node may still be running. */
async function moveAll({ sim, ids, invariants }: Setup, node: SimNode): Promise<void> {
  const moved = strandedGuests(node).filter((id) => ids.includes(id));
  for (const id of moved) {
    sim.log.push(`-- mv ${id} to ${node.name}`);
    invariants.movedByProxmox.add(id);
    invariants.instances.allowTwice(id);
    invariants.noteTakeover(id, node);
    invariants.choices.announce(id, "move by hand", [node]);
    moveConfig(node, id, node.name);
  }
  await sim.wait(3_000);
  for (const id of moved) await node.atOwnTime(() => Promise.try(startGuest, node, id)).catch(ignoreExit);
}

/** A snapshot of each node's root dataset, which contains its config.db and tailscaled's routes, but no guest's disks. */
const roots = new WeakMap<
  SimNode,
  { readonly db: Database; readonly files: readonly [string, string][]; readonly routes: readonly string[] }
>();
const ON_ROOT = /^\/(?:etc|root|usr|var)\//;

/** The owner does not go back to a time when the cluster had other members. */
function hasBackup(node: SimNode): boolean {
  return node.canWrite && roots.get(node)?.db.files.get(MASTER_CONF) === node.read(MASTER_CONF);
}

async function rollBackRoot({ sim }: Setup, node: SimNode): Promise<void> {
  const root = roots.get(node);
  if (!root) return;
  for (const one of node.ring) one.sync();
  node.crash();
  for (const path of node.files.keys()) if (ON_ROOT.test(path)) node.files.delete(path);
  for (const [path, text] of root.files) node.files.set(path, text);
  routesOf(sim).advertised.set(node, [...root.routes]);
  Object.assign(node, { db: root.db.clone(), durable: root.db.clone() });
  await sim.wait(10_000);
  node.boot();
}

/** docs/trouble/recovery.md#restore-all-of-etcpve */
async function restoreDatabase({ sim, ids, invariants }: Setup, node: SimNode): Promise<void> {
  const { ring } = node;
  const restored = roots.get(node)?.db.clone();
  if (!restored) return;
  const managed = ids.filter((id) => isManaged(node, id));
  const services = ["pve-ha-lrm", "pve-cluster", "corosync"];
  for (const one of ring) for (const name of services) one.stopService(name);
  await sim.wait(10_000);
  // No watchdog fences a node until HA has taken up its guests again.
  for (const id of managed) invariants.instances.allowTwice(id);
  invariants.writes.followRestore(node.db, restored);
  invariants.splits.replace(node.db, restored, true);
  for (const one of ring) {
    Object.assign(one, { db: restored.clone(), durable: restored.clone() });
    for (const name of services) one.startService(name);
  }
}
