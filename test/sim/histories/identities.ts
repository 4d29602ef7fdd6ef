import { recordTask, startGuest } from "../programs/guests.ts";
import { ignoreExit } from "../programs/replication.ts";
import type { Simulator } from "../simulator.ts";
import { allocate, localStorageOf, nextVolid } from "../storages.ts";
import type { SimNode, Volume } from "../world.ts";
import { doByHand } from "./by-hand.ts";
import { type Event, pick } from "./history.ts";
import type { Setup } from "./setup.ts";

/* Proxmox gives the VMID of a deleted guest to the next one, whose disks then get the same names too. */

/** The settings that tell a guest from the others with its VMID. All of them have the same name. */
export function marksOf(kind: "vm" | "ct", id: string, generation: number): string {
  const number = String(generation).padStart(2, "0");
  const mac = `BC:24:11:0${id[0]}:${id.slice(1)}:${number}`;
  return kind === "vm"
    ? `name: guest${id}\nnet0: virtio=${mac},bridge=vmbr0\nsmbios1: uuid=00000000-0000-4000-8000-0000000${id}${number}\n`
    : `hostname: guest${id}\nnet0: name=eth0,bridge=vmbr0,hwaddr=${mac},ip=dhcp,type=veth\n`;
}

/** Which of the guests with one VMID a configuration describes. */
export function generationIn(config: string | undefined): string | undefined {
  return /(?:uuid=[\d-]+|hwaddr=[\w:]+)(\d\d)\b/.exec(config ?? "")?.[1];
}

/** No guest ever runs with a write of another guest that had its VMID, whatever command or service has started it. */
export class Identities {
  /** The highest generation so far. */
  generations = 0;
  private readonly writers = new Map<string, string | undefined>();
  private readonly instances = new WeakMap<readonly Volume[], string | undefined>();
  private violation: string | undefined;

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
  ) {}

  /** Call this each time after every instance has written once. */
  follow(): void {
    for (const node of this.sim.nodes)
      for (const [id, disks] of node.running) {
        if (!this.ids.includes(id)) continue;
        if (!this.instances.has(disks))
          this.instances.set(disks, generationIn(node.db.files.get(node.db.guests.get(id)?.path ?? "")));
        const generation = this.instances.get(disks);
        for (const write of disks.flatMap(({ data }) => data).filter((one) => one !== "empty")) {
          if (!this.writers.has(write)) this.writers.set(write, generation);
          if (this.writers.get(write) !== generation)
            this.violation ??= `guest ${id} runs with the data of another guest: ${write}, on ${node.name}`;
        }
      }
  }

  /** An instance of a deleted guest is no second one of the guest that has its VMID now, so only the owner may stop it. */
  runsWithOther(id: string): boolean {
    const running = this.sim.nodes.flatMap((node) =>
      [node.running.get(id)].filter((one) => one !== undefined),
    );
    return new Set(running.map((disks) => this.instances.get(disks))).size > 1;
  }

  check(): void {
    if (this.violation) throw new Error(this.violation);
  }
}

/** Deletes the guest unless that has been done, and creates another one with its VMID. Returns how it ended. */
export async function reuseVmid(setup: Setup, event: Event): Promise<string> {
  const { sim, ids, invariants, identities } = setup;
  const id = pick(ids, event.guest) ?? "";
  const wasVm = sim.nodes.some(({ db }) => db.guests.get(id)?.path.includes("/qemu-server/"));
  await doByHand(setup, "delete a guest", event);
  await sim.wait(pick([2_000, 2_000, 90_000], event.other) ?? 0);
  const free = sim.nodes.filter((one) => one.canWrite && !one.db.guests.has(id) && !one.running.has(id));
  // Most owners create their guests at home.
  const node = pick(free, event.node < 6 ? 0 : 1);
  if (!node || !identities || !invariants.givenUp.has(id)) return "nothing to do";
  const kind = (event.other === 0) === wasVm ? "ct" : "vm";
  sim.log.push(`-- create another guest ${id} on ${node.name}`);
  try {
    node.atOwnTime(() => create(node, id, kind, ++identities.generations));
  } catch (error) {
    ignoreExit(error);
    return "refused";
  }
  for (const one of node.ring) one.sync();
  for (const set of [invariants.givenUp, invariants.shutDown]) set.delete(id);
  if (node.ring.length < node.db.nodeNames.length) invariants.createdInOutage.add(id);
  // A failover of the deleted guest on the other side of a split stands, and tailmox then saves the new guest's disks.
  const isContested = sim.nodes.some(
    ({ db, name }) => name !== node.name && db.guests.get(id)?.node === name,
  );
  if (isContested) invariants.write();
  if (isContested) invariants.choices.choose(id, "creation", node, true);
  else invariants.choices.add(id, node.ring);
  return "completed";
}

function create(node: SimNode, id: string, kind: "vm" | "ct", generation: number): void {
  const volid = nextVolid(node, localStorageOf(node), id, kind === "ct");
  allocate(node, volid, { data: ["empty"], snapshots: [] });
  node.write(
    `/etc/pve/nodes/${node.name}/${kind === "vm" ? "qemu-server" : "lxc"}/${id}.conf`,
    `memory: 512\nonboot: 1\n${kind === "vm" ? "scsi0" : "rootfs"}: ${volid},size=1G\n${marksOf(kind, id, generation)}`,
  );
  recordTask(node, kind === "vm" ? "qmcreate" : "vzcreate", id, node.world.seconds);
  startGuest(node, id);
}
