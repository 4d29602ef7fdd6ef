import { CHECKS, diagnose } from "../../src/health/diagnose.ts";
import { readGuestFindings } from "../../src/health/doctor-guests.ts";
import type { Finding } from "../../src/health/finding.ts";
import { alertMessage, type Watched, watchFindings } from "../../src/health/monitor/alerts.ts";
import { closedGate } from "../../src/host/gate.ts";
import { gather } from "../../src/host/gather.ts";
import { openCluster } from "../../src/model/cluster.ts";
import { CONFIG_PROBES, parseGuestConfigs } from "../../src/model/guests/guest-configs.ts";
import { runStep } from "./histories/timer.ts";
import type { Simulator } from "./simulator.ts";
import { hostOf } from "./transport.ts";
import type { SimNode } from "./world.ts";

/* Lets weeks pass. The clock leaps from one sync to the next, and there each service does what is due. */

const MINUTE_MS = 60_000;
const DAY_MINUTES = 1_440;
const TIMER_MS = 5 * MINUTE_MS;
const ALERT_AFTER_S = 120;
const WITHIN_MS = 20_000;
/** A service that retries for ever does not hold up the days for longer. */
const LONGEST_WORK_MS = 30 * MINUTE_MS;

/**
 * Plays tailmox-config.timer and the monitor. The real monitor needs real files, so this runs its checks on what `doctor`
 * reads, on the first node that is on.
 */
export class Routine {
  /** Each is the title and the text of a message. Those about the end of a problem are in `resolutions`. */
  readonly alerts: string[] = [];
  readonly resolutions: string[] = [];
  private watched: readonly Watched[] = [];
  private watchedMs = 0;
  private round: Promise<void> | undefined;
  private isLeaping = false;

  constructor(
    private readonly sim: Simulator,
    private readonly syncMinutes: number,
  ) {
    sim.clock.every(TIMER_MS, () => {
      if (this.isLeaping) return;
      this.round ??= this.applySettings()
        .then(() => this.watch())
        .catch((error: unknown) => void sim.defects.push(error))
        .finally(() => {
          this.round = undefined;
        });
    });
  }

  async passDays(days: number, eachPeriod?: (day: number) => unknown, periodMinutes = this.syncMinutes) {
    const { sim } = this;
    const periodMs = periodMinutes * MINUTE_MS;
    this.isLeaping = true;
    try {
      await this.round;
      await untilIdle(sim);
      for (let minutes = 0; minutes < days * DAY_MINUTES; minutes += periodMinutes) {
        await eachPeriod?.(Math.floor(minutes / DAY_MINUTES));
        sim.clock.leap(Math.ceil((periodMs - (sim.clock.trueNow() % periodMs)) / MINUTE_MS));
        // The schedulers and the watch over the pools look once a minute.
        await sim.wait(MINUTE_MS);
        await untilIdle(sim);
        await this.applySettings();
        await untilIdle(sim);
        await this.watch();
        // An alert needs a second look.
        if (!this.watched.some(({ isNoted, goneS }) => !isNoted && goneS === 0)) continue;
        await sim.wait(ALERT_AFTER_S * 1_000);
        await untilIdle(sim);
        await this.watch();
      }
    } finally {
      this.isLeaping = false;
    }
  }

  private async applySettings(): Promise<void> {
    await Promise.all(this.sim.nodes.filter(({ isOn }) => isOn).map((node) => runStep(this.sim, node)));
  }

  private async watch(): Promise<void> {
    const { clock, nodes } = this.sim;
    const node = nodes.find(({ isOn }) => isOn);
    const findings = node && (await findingsOn(node));
    if (!findings) return;
    const passedS = (clock.monotonic() - this.watchedMs) / 1_000;
    const { watched, came, went } = watchFindings(this.watched, findings, passedS, ALERT_AFTER_S);
    [this.watched, this.watchedMs] = [watched, clock.monotonic()];
    const format = (changes: Parameters<typeof alertMessage>[0]) => {
      const { title, text } = alertMessage(changes, "tailmox", "");
      return `${title}\n${text}`;
    };
    if (came.length > 0) this.alerts.push(format({ came, went: [] }));
    if (went.length > 0) this.resolutions.push(format({ came: [], went }));
  }
}

/** Undefined if the node loses its power meanwhile. */
async function findingsOn(node: SimNode): Promise<Finding[] | undefined> {
  const process = node.startProcess();
  const read = async () => {
    const cluster = openCluster(hostOf({ node, process }, closedGate));
    const inspection = await cluster.inspect({ withinMs: WITHIN_MS });
    const configs = parseGuestConfigs((await gather(cluster.here, CONFIG_PROBES, WITHIN_MS))?.answers);
    if (!inspection) return [];
    const ofGuests = configs ? await readGuestFindings(cluster, inspection, configs, WITHIN_MS) : [];
    return diagnose(inspection.facts, [...CHECKS, () => ofGuests]);
  };
  const { promise: lost, resolve } = Promise.withResolvers<undefined>();
  const stop = node.world.clock.every(5_000, () => process.isAlive || resolve(undefined));
  try {
    return await Promise.race([read(), lost]);
  } finally {
    stop();
    process.isAlive = false;
  }
}

/** Waits until no unit has work, and nothing has been changed for a while. */
export async function untilIdle(sim: Simulator): Promise<void> {
  const isBusy = ({ units }: SimNode) =>
    [...units.values()].some(
      ({ process, transient, isStarting }) => process?.isAlive && (transient || isStarting),
    );
  for (let waitedMs = 0, seen = -1; waitedMs < LONGEST_WORK_MS; waitedMs += QUIET_MS) {
    if (seen === sim.log.length && !sim.nodes.some(isBusy)) return;
    seen = sim.log.length;
    await sim.wait(QUIET_MS);
  }
}

const QUIET_MS = 10_000;
