/** The owner of a lived-in home adds an empty host at another site, presses Enter through `setup`, and loses the home. */

import { spyOn } from "bun:test";
import type { FailoverResult } from "../../../src/failover/failover.ts";
import * as notify from "../../../src/monitor/notify.ts";
import { untilIdle } from "../../sim/days.ts";
import { EMPTY_HOST, type Home, type HomeGuest, loadHome, runsWithOwnData } from "../../sim/homes.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failover } from "../failover/on-simulator.ts";
import { newOwner, prepareSetup, typeSetup } from "./typed.ts";

const LAYOUT = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;

export interface Story {
  readonly sim: Simulator;
  /** Without the templates. */
  readonly guests: readonly HomeGuest[];
  /** What `setup` has shown on pve2, and how it has ended. */
  readonly screen: string;
  readonly outcome: string;
  readonly asked: readonly string[];
}

/**
 * Sets up pve1 with `home` and pve2 with `away`, lets the syncs finish, and then runs `body`. An owner who `acceptsAll`
 * selects every change of a disk, and every shutdown for a backup. One who `waitsForNight` declines the first backup.
 */
export function afterSetup<T>(
  home: Home,
  body: (story: Story) => Promise<T>,
  away = EMPTY_HOST,
  acceptsAll = false,
  beforeSetup?: (sim: Simulator) => void,
  waitsForNight = false,
): Promise<T> {
  return simulate(LAYOUT, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    prepareSetup(sim);
    const guests = await loadHome(sim, home);
    await loadHome(sim, away, "pve2");
    beforeSetup?.(sim);
    const all = guests.map(({ id }) => `+${id}`).join(" ");
    const { asked, guide } = newOwner(
      sim,
      ...(acceptsAll ? [[/Which of these changes|Which may be shut down/, all] as const] : []),
      [/Make the first backup/, waitsForNight ? "no" : "yes"],
    );
    await typeSetup(sim, sim.node("pve1"), guide, {});
    const { screen, outcome } = await typeSetup(sim, sim.node("pve2"), guide, { join: "pve1" });
    await sim.wait(SYNC_MS);
    // The mock has to outlast the body.
    return await body({ sim, guests, screen, outcome, asked });
  });
}

/** A simulated transfer takes seconds, whatever its size, so this is enough for one run of the timer and of each job. */
const SYNC_MS = 20 * 60_000;

/** Plays a night: Proxmox's backup jobs run, and the timer starts the copies. */
export async function passNight(sim: Simulator): Promise<void> {
  // The scheduler has to see a new job before its time.
  await sim.wait(60_000);
  const minutesTo2 = Math.ceil((DAY_MS - ((sim.clock.trueNow() - 2 * 3_600_000) % DAY_MS)) / 60_000);
  sim.clock.leap(minutesTo2);
  await sim.wait(60_000);
  await untilIdle(sim);
  await sim.applySettings();
  await untilIdle(sim);
}

const DAY_MS = 86_400_000;

/**
 * Cuts the power of pve1 and of the devices at its site, and runs `tailmox failover pve1 --all` with the risks of a lost
 * site. `started` lists the guests that then run on pve2 with their own data on their system disk.
 */
export async function loseHome({ sim, guests }: Story): Promise<FailoverResult & { started: string[] }> {
  const { site } = sim.node("pve1");
  const devices = sim.devices.splice(0);
  sim.devices.push(...devices.filter((one) => one.site !== site.id));
  lostDevices.set(sim, devices);
  await sim.crash("pve1");
  // "alone" is the internal name of the risk node-is-off.
  const acceptRisks = ["alone", "missing-data", "second-start"];
  const result = await sim.run("pve2", failover({ all: true, acceptRisks }));
  const started = guests.filter((guest) => runsWithOwnData(sim.node("pve2"), guest)).map(({ id }) => id);
  return { ...result, started };
}

const lostDevices = new WeakMap<Simulator, Simulator["devices"]>();

/** The power returns, and tailmox has the time to save the unreplicated changes. */
export async function returnHome({ sim }: Story): Promise<void> {
  sim.devices.splice(0, sim.devices.length, ...(lostDevices.get(sim) ?? sim.devices));
  await sim.boot("pve1");
  await sim.wait(10 * 60_000);
}
