/** What an owner types, from two standalone hosts through an outage and back. A story may grow, but must keep its steps. */

import { BACKUP_LISTINGS_STATE } from "../../src/state/records/backup-listings.ts";
import { addBackupStorage, backUp } from "../sim/programs/backups.ts";
import { simulateLinks } from "../sim/programs/links.ts";
import { serveDashboards } from "../sim/programs/monitor.ts";
import type { Simulator } from "../sim/simulator.ts";
import { prepareHosts, skipForecast } from "../unit/membership/up/simulated.ts";
import type { Stage, Story } from "./play.ts";
import { byHand, MINUTE, POOL_STORIES, savedBy, TWO_SITES, TWO_ZFS_SITES } from "./pool-stories.ts";

const HOSTS = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;

async function prepare(sim: Simulator): Promise<void> {
  prepareHosts(sim);
  skipForecast(sim);
  serveDashboards(sim);
  simulateLinks(sim, { only: /^(?:tc|measure|cat -- \/sys|systemctl|corosync-cmap|sysctl)/ });
  await sim.addGuest("100", { kind: "ct", address: "192.168.1.50" });
  await sim.addGuest("101", { on: "pve2", address: "192.168.2.51" });
}

async function setup({ sim, scene, tailmox, dashboard }: Stage): Promise<void> {
  await prepare(sim);
  scene("first host");
  await tailmox("pve1", "status");
  await tailmox("pve1", "doctor");
  await tailmox("pve1", "setup --create --web none --dry-run");
  await tailmox("pve1", "setup --create --web none --yes");
  scene("second host");
  await tailmox("pve2", "setup --join pve1 --web none --dry-run");
  await tailmox("pve2", "setup --join pve1 --web none --skip guest-network --yes");
  scene("complete");
  await tailmox("pve2", "setup --skip guest-network --dry-run");
  await tailmox("pve2", "setup --skip guest-network,qdevice,start-without-quorum --yes");
  for (const line of ["status", "doctor", "replicate", "config", "network", "bandwidth", "guest", "failover"])
    await tailmox("pve1", line);
  await dashboard("pve1");
  await tailmox("pve1", "config set keep-deleted 14d --yes");
  await tailmox("pve1", "config unset keep-deleted --yes");
  await tailmox("pve1", "config apply --compare");
  await tailmox("pve1", "monitor off --yes");
  await tailmox("pve1", "bandwidth undo --yes");
}

async function up({ sim, scene, tailmox }: Stage): Promise<void> {
  await prepare(sim);
  scene("first host");
  await tailmox("pve1", "up --create --web none --dry-run");
  await tailmox("pve1", "up --create --web none --yes");
  scene("second host");
  await tailmox("pve2", "up --join pve1 --web none --dry-run");
  await tailmox("pve2", "up --join pve1 --web none");
  await tailmox("pve2", "up --join pve1 --web none --yes");
  scene("joined");
  await tailmox("pve2", "up --yes");
  await tailmox("pve2", "up --no-such-flag");
  await tailmox("pve2", "leave --dry-run");
  await tailmox("pve2", "leave --yes");
  await tailmox("pve2", "undo --yes");
}

/** Guest 100 has a replica, and 101 only a backup. */
async function outage({ sim, scene, tailmox, dashboard }: Stage): Promise<void> {
  const look = async () => {
    for (const line of ["status", "doctor", "replicate", "failover"]) await tailmox("pve2", line);
    // It takes a while, and has no fields that only ZFS fills.
    if (!sim.node("pve2").hasZfsPool) await dashboard("pve2");
  };
  addBackupStorage(sim);
  await sim.addGuest("100", { address: "192.168.1.50", config: "name: web\nusb0: host=1234:5678\n" });
  await sim.addGuest("101", { kind: "ct", address: "192.168.1.51" });
  backUp(sim, "101");
  sim.node("pve1").write("/etc/pve/jobs.cfg", "vzdump: nightly\n\tschedule 03:00\n\tvmid 101\n");
  await sim.enableNetwork();
  await sim.applySettings();

  scene("unprotected");
  await tailmox("pve1", "replicate");
  await tailmox("pve1", "replicate 999 pve2 --yes");
  await tailmox("pve1", "replicate 100 pve2 --rate 50mbit --dry-run");
  await tailmox("pve1", "replicate 100 pve2 --rate 50mbit --yes");
  await sim.wait(3 * MINUTE);

  scene("protected");
  await tailmox("pve2", "failover pve1 100 --test --yes");
  await tailmox("pve2", "failover pve1 --yes");
  await tailmox("pve1", "doctor --fix --dry-run");
  await look();

  scene("outage");
  sim.write("100");
  await sim.crash("pve1");
  await sim.wait(3 * MINUTE);
  await look();
  // Without the record of a node's backups, it is unknown whether the container can start.
  scene("no record of backups");
  const listings = sim.node("pve2").read(BACKUP_LISTINGS_STATE.path);
  sim.node("pve2").write(BACKUP_LISTINGS_STATE.path, undefined);
  if (!sim.node("pve2").hasZfsPool) await dashboard("pve2");
  sim.node("pve2").write(BACKUP_LISTINGS_STATE.path, listings);

  scene("outage");
  await tailmox("pve2", "failover pve1 --dry-run");
  await tailmox("pve2", "failover pve1 --yes");

  scene("failed over");
  await look();
  await tailmox("pve2", "failback --yes");

  scene("returned");
  await sim.boot("pve1");
  await sim.wait(3 * MINUTE);
  await look();
  await tailmox("pve1", "doctor --space");
  await tailmox("pve1", "failover --unreplicated 100 --yes");
  await tailmox("pve2", "failback 100 --dry-run");
  await tailmox("pve2", "failback 100 --yes");
  await tailmox("pve1", "failover --unreplicated 100 --delete --yes");

  scene("network");
  await tailmox("pve1", "network");
  await tailmox("pve1", "network set 100 --address 192.168.1.60 --yes");
  await tailmox("pve2", "failback 101 --yes");
  await tailmox("pve1", "network disable --yes");
  await tailmox("pve1", "network enable --dry-run");

  scene("outage of an unprotected guest");
  await sim.addGuest("102");
  await sim.crash("pve1");
  await sim.wait(3 * MINUTE);
  await tailmox("pve2", "status");
}

async function everyday({ sim, scene, tailmox }: Stage): Promise<void> {
  await sim.addGuest("100", { replicas: ["pve2"] });
  await sim.addGuest("101");
  scene("restore");
  await tailmox("pve1", "config set restore-points keep-daily=2 --yes");
  await sim.applySettings();
  await sim.wait(MINUTE);
  sim.write("100");
  await byHand(sim, "pve1", "qm snapshot 100 one");
  sim.write("100");
  await tailmox("pve1", "restore");
  await tailmox("pve1", "restore 100 one --mount --yes");
  await tailmox("pve1", "restore 100 --unmount --yes");
  await tailmox("pve1", "restore 100 one --as 900 --yes");
  for (const line of ["qm stop 900", "qm destroy 900"]) await byHand(sim, "pve1", line);
  await tailmox("pve1", "restore 100 one --dry-run");
  const saved = savedBy(await tailmox("pve1", "restore 100 one --yes"));
  await tailmox("pve1", "restore 100 --list");
  await tailmox("pve1", `restore 100 ${saved} --delete --yes`, "restore 100 SAVED --delete --yes");
  await tailmox("pve1", "restore 100 no-such-point --yes");

  scene("move");
  await tailmox("pve1", "migrate 100 pve2 --dry-run");
  await tailmox("pve1", "migrate 100 pve2 --yes");
  await tailmox("pve2", "guest shutdown 100 --yes");
  await tailmox("pve2", "guest start 100 --yes");
  await tailmox("pve2", "replicate --remove 100 pve1 --yes");
  await tailmox("pve2", "replicate --auto --rate 20mbit --yes");
  await tailmox("pve2", "recover --yes");

  scene("absence");
  await sim.crash("pve1");
  await sim.wait(3 * MINUTE);
  await tailmox("pve2", "away pve1 --yes");
  await tailmox("pve2", "status");
  await tailmox("pve2", "back pve1 --yes");
  await tailmox("pve2", "remove pve1 --dry-run");
}

export const STORIES: Readonly<Record<string, Story>> = {
  setup: { layout: HOSTS, tell: setup },
  up: { layout: HOSTS, tell: up },
  "outage-thin": { layout: TWO_SITES, tell: outage },
  "outage-zfs": { layout: TWO_ZFS_SITES, tell: outage },
  "everyday-thin": { layout: TWO_SITES, tell: everyday },
  "everyday-zfs": { layout: TWO_ZFS_SITES, tell: everyday },
  ...POOL_STORIES,
};
