/* The simulator as a `Subject`. */

import { spyOn } from "bun:test";
import { diagnoseCluster } from "../../src/health/doctor.ts";
import * as notify from "../../src/monitor/notify.ts";
import { addBackupStorage, backupsOf } from "../sim/programs/backups.ts";
import { slowStorages } from "../sim/programs/guest-tasks.ts";
import { simulateLinks } from "../sim/programs/links.ts";
import { serveDashboards } from "../sim/programs/monitor.ts";
import { volumeOn } from "../sim/programs/zfs.ts";
import type { Layout, Simulator } from "../sim/simulator.ts";
import { restoring } from "../unit/restore/with-points.ts";
import { owner, runSetup } from "../unit/setup/simulated.ts";
import type { Subject } from "./compare.ts";

export const TWO_SITES: Layout = {
  nodes: 2,
  qdevice: true,
  namedSites: { home: ["pve1"], parents: ["pve2"], rented: ["qdevice"] },
};

export function subjectOn(sim: Simulator): Subject {
  addBackupStorage(sim);
  slowStorages.add(sim);
  return {
    async run(name, argv) {
      const [program, , guest = "", point] = argv;
      if (program !== "tailmox") return sim.exec(sim.node(name), sim.node(name).system, argv);
      // No story has another command of tailmox.
      return (await sim.run(name, restoring(point, { guest, action: "delete" }))).outcome;
    },
    async guest(id) {
      const { db } = sim.node("pve1");
      const guest = db.guests.get(id);
      return (
        guest && {
          node: guest.node,
          text: db.files.get(guest.path) ?? "",
          isRunning: sim.runningOn(id).length > 0,
        }
      );
    },
    archiveOf: async (id) => backupsOf(sim, id).at(-1) ?? "",
    async write(node, dataset, text) {
      const volume = volumeOn(sim.node(node), dataset);
      volume.data = [...volume.data, text];
    },
    read: async (node, dataset) => volumeOn(sim.node(node), dataset).data.at(-1) ?? "",
  };
}

/** Accepts the recommended stages of `setup`, and the guest network. Returns the state of each stage. */
export async function acceptDefaults(sim: Simulator): Promise<Record<string, string>> {
  using _ = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
  serveDashboards(sim);
  simulateLinks(sim, { only: /^(?:tc|measure|cat -- \/sys|systemctl|corosync-cmap|sysctl)/ });
  sim.interceptors.push((line) =>
    /dpkg-query .*(?:nftables|dnsmasq-base|conntrack)$/.test(line) ? { stdout: "installed" } : undefined,
  );
  await sim.applySettings();
  return await runSetup(sim, { guide: owner(sim, [/Which stages/, "+guest-network"]) });
}

/** What `doctor` reports beyond advice. */
export async function alarmsOn(sim: Simulator) {
  const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 20_000));
  return findings.filter(({ level }) => level !== "advice").map(({ id, what, fix }) => ({ id, what, fix }));
}
