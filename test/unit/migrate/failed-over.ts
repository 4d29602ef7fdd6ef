import { formatFailovers, readFailoverOverview } from "../../../src/failover/report.ts";
import { planMigrations } from "../../../src/migrate/migrate.ts";
import { findMigrations } from "../../../src/migrate/plan.ts";
import { ADJUSTMENTS_FILE } from "../../../src/state/records/adjustments.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import type { GuestSpec, Simulator } from "../../sim/simulator.ts";
import { failover } from "../failover/on-simulator.ts";
import { editConfig, requestOf } from "./simulated.ts";

export const LEFT_DISK = `${POOL}/vm-100-disk-1`;

/** In the order in which Proxmox writes it. Only pve1 can provide all of it. */
export const VM = `cores: 16
hookscript: local:snippets/hook
ide2: local:iso/debian.iso,media=cdrom
memory: 512
net0: virtio=BC:24:11:00:00:01,bridge=vmbr1
onboot: 1
scsi0: local-zfs:vm-100-disk-0,size=1G
scsi1: local-zfs:vm-100-disk-1,replicate=0,size=1G
usb0: host=1a86:7523
`;

export const CONTAINER = `memory: 512
mp0: /tank/media,mp=/media,replicate=0
net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:02
onboot: 1
rootfs: local-zfs:subvol-100-disk-0,size=1G
lxc.mount.entry: /dev/ttyUSB0 dev/ttyUSB0 none bind,create=file
lxc.mount.entry: /dev/net/tun dev/net/tun none bind,create=file
lxc.mount.entry: /dev/ttyUSB1 dev/ttyUSB1 none bind,create=file
`;

/** Adds guest 100 with this configuration to pve1, and returns the writes that it has made since its last sync. */
export async function addEquipped(sim: Simulator, text: string, spec: GuestSpec = {}): Promise<string[]> {
  const pve1 = sim.node("pve1");
  pve1.write("/proc/cpuinfo", `${"processor\t: 0\n".repeat(16)}model name\t: Simulated CPU\n`);
  pve1.write("/sys/class/net/vmbr1/mtu", "1500\n");
  for (const path of [
    "/var/lib/vz/template/iso/debian.iso",
    "/tank/media/film",
    "/dev/ttyUSB0",
    "/dev/ttyUSB1",
  ])
    pve1.write(path, "");
  for (const node of sim.nodes) {
    for (const path of ["/var/lib/vz/snippets/hook", "/dev/net/tun"]) node.write(path, "");
    node.sync();
  }
  const disks = text.includes("disk-1") ? (["local-zfs", "local-zfs"] as const) : undefined;
  const kind = text.includes("rootfs") ? "ct" : "vm";
  // With other network cards, the protection would take the edit for a new guest, and pin the volumes for a moment.
  const config = text.match(/^net\d+:.*\n/gm)?.join("") ?? "";
  await sim.addGuest("100", { replicas: ["pve2"], kind, config, ...(disks && { disks }), ...spec });
  editConfig(sim, () => text);
  return sim.write("100");
}

export function configOf(sim: Simulator): string | undefined {
  const node = sim.nodes.find(({ canWrite }) => canWrite);
  return node?.read(node.db.guests.get("100")?.path ?? "");
}

export function hasRecords(sim: Simulator): boolean {
  return sim.node("pve3").read(ADJUSTMENTS_FILE) !== undefined;
}

/** Cuts the power of a node, and fails its guests over with every adjustment allowed. */
export async function failOverFrom(sim: Simulator, node = "pve1", on = "pve3"): Promise<void> {
  await sim.crash(node);
  const allowed = {
    acceptRisks: ["missing-data"],
    changeHardware: true,
    bridgeMap: new Map([["vmbr1", "vmbr0"]]),
  };
  await sim.run(on, failover({ node, ...allowed }));
}

/** Boots a node, and waits until its unreplicated data has been saved and replication has resumed. */
export async function bringBack(sim: Simulator, node = "pve1"): Promise<void> {
  await sim.boot(node);
  await sim.wait(150_000);
}

/** What `tailmox failover` prints, as one line. */
export async function listed(sim: Simulator): Promise<string> {
  const lines = await sim.run("pve3", async (cluster) =>
    formatFailovers(await readFailoverOverview(cluster), []),
  );
  return lines.join(" ").replace(/\s+/g, " ");
}

/** What `tailmox migrate 100 NODE --dry-run` prints. */
export function planned(sim: Simulator, target = "pve1"): Promise<string> {
  return sim.run("pve3", async (cluster) => {
    const request = requestOf({ target });
    const plan = await planMigrations(cluster, (await findMigrations(cluster, request)).migrations, request);
    return [...plan.steps.map(({ title }) => title), ...plan.losses].join("\n");
  });
}
