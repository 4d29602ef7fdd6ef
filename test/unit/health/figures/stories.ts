/** Two default hosts in the states that the dashboard and `status` have to explain. Everything is read by the real code. */

import { statusLines } from "../../../../src/commands/status.ts";
import { clusterView, historyView } from "../../../../src/monitor/view.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { readDashboard } from "../../../released/dashboard.ts";
import { Routine } from "../../../sim/days.ts";
import { blocksOfData, grow, overwrite } from "../../../sim/guest-writes.ts";
import { DEFAULT_STORAGES, type Home } from "../../../sim/homes.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { limitUplinks } from "../../../sim/uplink.ts";
import { afterSetup, type Story } from "../../setup/home-story.ts";

const container = (name: string, gib: number, more = "") =>
  `hostname: ${name}\nonboot: 1\nrootfs: local-lvm:vm-ID-disk-0,size=${gib}G\n${more}`;
const vm = (name: string, gib: number, more = "") =>
  `name: ${name}\nonboot: 1\nscsi0: local-lvm:vm-ID-disk-0,size=${gib}G\n${more}`;
const inDirectory = (name: string, more = "") =>
  `hostname: ${name}\nonboot: 1\nrootfs: hdd:ID/vm-ID-disk-0.raw,size=16G\n${more}`;

export function homeWith(configs: readonly string[], poolGib = 338): Home {
  const guests = configs.map((config, index) => [100 + index, config.replaceAll("ID", `${100 + index}`)]);
  return {
    storages: `${DEFAULT_STORAGES}dir: hdd\n\tpath /mnt/hdd\n\tcontent images,rootdir\n\n`,
    guests: Object.fromEntries(guests),
    sizes: { local: [94, 10], "local-lvm": [poolGib], hdd: [3_600, 1_400] },
  };
}

/** One has a bind mount, one a USB stick, and the last is in a directory, so that it gets a nightly backup. */
export const GUESTS = [
  container("dns", 8),
  vm("home-assistant", 64, "usb0: host=10c4:ea60\n"),
  vm("nextcloud", 300),
  container("photos", 60, "mp0: /mnt/hdd/pictures,mp=/srv/pictures\n"),
  container("documents", 40),
  inDirectory("music"),
];

/** It cannot have a replica either, so nothing protects it. */
export const withoutBackup = (name: string) => inDirectory(name, "tags: tailmox-no-backup\n");

export interface Household extends Story {
  /** Lets days pass, in which each guest overwrites some of its data and guest 102 adds `dailyBytes`. */
  passDays(days: number, dailyBytes?: number): Promise<void>;
}

/** Runs `setup` with its defaults. With `uplinkMbit`, the initial syncs are still under way, and no backup is made. */
export function household<T>(
  home: Home,
  body: (story: Household) => Promise<T>,
  { uplinkMbit, awayGib = 338 }: { readonly uplinkMbit?: number; readonly awayGib?: number } = {},
): Promise<T> {
  const prepare = (sim: Simulator) => {
    if (uplinkMbit) limitUplinks(sim, uplinkMbit);
    // A disk has to consist of many blocks, or overwriting a part of it would replace all.
    for (const disk of [...sim.node("pve1").running.values()].flat())
      if (disk.lv) Object.assign(disk, { data: blocksOfData(sim, 0.4 * (disk.size ?? 0)) });
  };
  const story = (given: Story) => {
    const { sim, guests } = given;
    let routine: Routine | undefined;
    const passDays = (days: number, dailyBytes = 0) => {
      routine ??= new Routine(sim, PERIOD_MINUTES);
      return routine.passDays(days, () => {
        for (const { id } of guests.filter(({ isOnThin }) => isOnThin)) overwrite(sim, id, 0.004);
        if (dailyBytes > 0) grow(sim, "102", (dailyBytes * PERIOD_MINUTES) / 1_440);
      });
    };
    return body({ ...given, passDays });
  };
  const away: Home = { sizes: { local: [94, 4], "local-lvm": [awayGib] } };
  return afterSetup(home, story, away, false, prepare, uplinkMbit !== undefined);
}

const PERIOD_MINUTES = 360;

export async function dashboardOn(sim: Simulator, node: string, hangs?: "with a hung reader") {
  const { view: served, history, ...rest } = await readDashboard(sim, node, hangs);
  const view = clusterView.parse(served);
  if (!view.figures) throw new Error("the view has no figures");
  return { ...view.figures, view, history: historyView.parse(history), ...rest };
}

export function statusOn(sim: Simulator, node: string) {
  return sim.run(node, async (cluster) => {
    const report = await readStatus(cluster, 1_600);
    const lines = statusLines(report);
    return { ...report, lines, text: lines.join(" ").replace(/\s+/g, " ") };
  });
}
