import { openCluster } from "../../src/cluster/cluster.ts";
import { CONFIG_PROBES } from "../../src/cluster/guests/guest-configs.ts";
import { CHECKS, diagnose } from "../../src/health/diagnose.ts";
import { figuresOf } from "../../src/health/figures/figures.ts";
import { assessSituation } from "../../src/health/situation/situation.ts";
import { closedGate } from "../../src/host/gate.ts";
import { gather } from "../../src/host/gather.ts";
import type { Dismissal } from "../../src/monitor/follow-ups.ts";
import { type Messenger, type Outgoing, openMessenger } from "../../src/monitor/messenger.ts";
import type { Message } from "../../src/monitor/notify.ts";
import { watchProtection } from "../../src/monitor/protection.ts";
import { NODE_PROBES } from "../../src/placement/node-facts.ts";
import type { Simulator } from "./simulator.ts";
import { hostOf } from "./transport.ts";
import type { SimNode } from "./world.ts";

/*
 * Plays the monitor of every node that is on. The real one needs real files and sockets, so here its checks and its
 * messenger get what `doctor` reads. Two monitors hear each other if their nodes can log in to each other.
 */

export const ALERT_AFTER_S = 120;
const WITHIN_MS = 20_000;

export interface Sent extends Message, Pick<Outgoing, "kind"> {
  readonly node: string;
  readonly atMs: number;
}

interface Running {
  readonly messenger: Messenger;
  readonly bootedMs: number;
  lastMs: number;
  dismissals: readonly Dismissal[];
}

export class Monitors {
  readonly sent: Sent[] = [];
  private readonly running = new Map<SimNode, Running>();
  private readonly disks = new Map<SimNode, Map<string, unknown>>();
  private readonly startedMs: number;

  constructor(private readonly sim: Simulator) {
    this.startedMs = sim.clock.monotonic();
  }

  /** Plays one round on each node. Returns whether another round soon after may send something. */
  async round(): Promise<boolean> {
    const before = this.state;
    const read = new Map<SimNode, Reading>();
    for (const node of this.sim.nodes.filter(({ isOn }) => isOn)) {
      // Reading takes most of the time, and the nodes of one partition would read the same.
      const shared = [...read].find(
        ([other, one]) => other.ring.includes(node) && one.reports.has(node.name),
      );
      const reading = shared?.[1] ?? (await readOn(node));
      if (reading) read.set(node, reading);
    }
    const hear = (from: SimNode) =>
      [...read.keys()].filter((one) => one !== from && read.get(from)?.reports.has(one.name));
    for (const [node, reading] of read)
      if (node.isOn) await node.atOwnTime(() => this.decide(node, reading, hear(node)));
    return this.state !== before;
  }

  messengerOn(node: SimNode): Messenger {
    return this.monitorOn(node).messenger;
  }

  /** The monitor keeps only what it has saved. */
  restart(node: SimNode): void {
    const { lastMs } = this.monitorOn(node);
    this.running.delete(node);
    this.monitorOn(node).lastMs = lastMs;
  }

  /** Does what `tailmox doctor --dismiss NAME` does on that node. */
  dismiss(node: SimNode, name: string): void {
    const monitor = this.monitorOn(node);
    monitor.dismissals = monitor.messenger.open.filter((one) => one.name === name);
    if (monitor.dismissals.length === 0) throw new Error(`no open alert is called ${name}`);
  }

  private get state(): string {
    return [...this.running.values()].map(({ messenger }) => messenger.state).join();
  }

  private monitorOn(node: SimNode): Running {
    const known = this.running.get(node);
    if (known?.bootedMs === node.bootedMs) return known;
    const disk = this.disks.get(node) ?? new Map<string, unknown>();
    const messenger = openMessenger(ALERT_AFTER_S, {
      note: (name, value) => void disk.set(name, structuredClone(value)),
      noted: (name) => disk.get(name),
    });
    const { bootedMs } = node;
    const { clock } = this.sim;
    const lastMs = Math.max(clock.monotonic() - (clock.trueNow() - bootedMs), this.startedMs);
    const monitor = { messenger, bootedMs, lastMs, dismissals: [] };
    this.disks.set(node, disk);
    this.running.set(node, monitor);
    return monitor;
  }

  private async decide(node: SimNode, reading: Reading, heard: readonly SimNode[]): Promise<void> {
    const { clock } = this.sim;
    const monitor = this.monitorOn(node);
    const { members, name } = reading.facts;
    const facts = { name, members: members.map((one) => ({ ...one, here: one.name === node.name })) };
    const nowMs = clock.now();
    reading.guests ??= watchProtection()(facts, reading.reports, nowMs);
    const { assessed, findings: ofGuests } = reading.guests;
    const observed = [...CHECKS.flatMap((check) => check(facts)), ...ofGuests];
    const findings = diagnose(facts, [() => observed]);
    const { situation, stated } = assessSituation(facts, findings, assessed, nowMs);
    const passedS = (clock.monotonic() - monitor.lastMs) / 1_000;
    monitor.lastMs = clock.monotonic();
    const { messages } = await monitor.messenger.round({
      ...{ facts, findings, observed, situation, stated, passedS, dismissals: monitor.dismissals, page: "" },
      peers: new Map(heard.map((one) => [one.name, this.messengerOn(one).shared])),
      figures: () => figuresOf(facts, assessed, nowMs),
      // Island 0 is the internet.
      hasInternet: async () => node.island === 0,
    });
    for (const { kind, message } of messages)
      this.sent.push({ ...message, kind, node: node.name, atMs: clock.trueNow() });
  }
}

type Reading = NonNullable<Awaited<ReturnType<typeof read>>> & {
  guests?: ReturnType<ReturnType<typeof watchProtection>>;
};

async function read(cluster: ReturnType<typeof openCluster>) {
  const inspection = await cluster.inspect({ withinMs: WITHIN_MS });
  if (!inspection) return undefined;
  const reports = [...inspection.shells].map(async ([name, shell]) => {
    const isHere = inspection.facts.members.some((one) => one.here && one.name === name);
    const gathered = await gather(shell, { ...NODE_PROBES, ...(isHere && CONFIG_PROBES) }, WITHIN_MS);
    const { answers = new Map(), clockMs = 0 } = gathered ?? {};
    return [name, { answers, seldomMs: clockMs, nowMs: clockMs }] as const;
  });
  return { facts: inspection.facts, reports: new Map(await Promise.all(reports)) };
}

/** Undefined if the node is in no cluster, or loses its power meanwhile. */
async function readOn(node: SimNode): Promise<Reading | undefined> {
  const process = node.startProcess();
  const { promise: lost, resolve } = Promise.withResolvers<undefined>();
  const stop = node.world.clock.every(5_000, () => process.isAlive || resolve(undefined));
  try {
    return await Promise.race([
      node.atOwnTime(() => read(openCluster(hostOf({ node, process }, closedGate)))),
      lost,
    ]);
  } finally {
    stop();
    process.isAlive = false;
  }
}
