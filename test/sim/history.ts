import fc from "fast-check";
import { UserError } from "../../src/errors.ts";
import { failOver } from "../../src/guests/failover/failover.ts";
import { deleteSavedData, showSavedData } from "../../src/guests/failover/saved-data.ts";
import { testFailover } from "../../src/guests/failover/test-failover.ts";
import { planMigrations } from "../../src/guests/migrate/migrate.ts";
import { findMigrations } from "../../src/guests/migrate/plan.ts";
import { removeReplicas, replicateGuests } from "../../src/guests/replication/replicate.ts";
import { diagnoseCluster, repairCluster } from "../../src/health/doctor.ts";
import { applySteps } from "../../src/host/step.ts";
import { recoverCluster } from "../../src/membership/recover/recover.ts";
import { removeFromCluster } from "../../src/membership/remove/remove.ts";
import { isOn } from "../../src/pve/files/section-file.ts";
import { upgradeCluster } from "../../src/upgrade/upgrade.ts";
import { cardLine, macOf, portsFor } from "./cards.ts";
import { Invariants } from "./invariants.ts";
import { NetworkInvariants } from "./network-invariants.ts";
import { addBackupStorage, addThinGuest, backUp } from "./programs/backups.ts";
import { migrateGuest, moveConfig, startGuest } from "./programs/guests.ts";
import { datasetsOf, ignoreExit, jobsOf } from "./programs/replication.ts";
import { offerKernel } from "./programs/upgrade.ts";
import { POOL } from "./programs/zfs.ts";
import { type Simulator, simulate, type Work } from "./simulator.ts";
import type { SimNode } from "./world.ts";

/* Random histories of a cluster: failures, Proxmox's own actions and an operator's commands, in any order. */

const FAILURES = ["crash", "boot", "partition", "heal", "toggle the QDevice"] as const;
const PROXMOX = ["wait", "run jobs", "migrate by hand", "move by hand", "add a disk"] as const;
const COMMANDS = [
  "failover",
  "failover --test",
  "failover --unreplicated",
  "failover --delete",
  "migrate",
  "replicate",
  "replicate --remove",
  "recover",
  "remove",
  "upgrade",
  "doctor --fix",
  "follow doctor",
] as const;
type Command = (typeof COMMANDS)[number];
const GUESTS = ["vm", "ct", "two disks", "ha", "shared", "unreplicated disk", "backup only"] as const;

/** The numbers select among the nodes and guests that make sense for the event at that moment. */
interface Event {
  readonly kind: (typeof FAILURES)[number] | (typeof PROXMOX)[number] | Command;
  readonly node: number;
  readonly other: number;
  readonly guest: number;
  /** How long it takes until the next event. */
  readonly seconds: number;
  /** A command is waited for, or runs beside the next events, or is killed after this many changes. */
  readonly run: "wait" | "background" | number;
}

export interface History {
  readonly nodes: number;
  readonly qdevice: boolean;
  readonly guests: readonly {
    readonly kind: (typeof GUESTS)[number];
    readonly replicas: number;
  }[];
  readonly events: readonly (readonly Event[])[];
}

function eventOf(...kinds: readonly Event["kind"][]): fc.Arbitrary<Event> {
  const run = fc.oneof(
    { arbitrary: fc.constant("wait" as const), weight: 3 },
    fc.constant("background" as const),
    fc.integer({ min: 1, max: 25 }),
  );
  const seconds = fc.constantFrom(12, 12, 12, 1, 4, 40, 150);
  return fc.record(
    { kind: fc.constantFrom(...kinds), node: fc.nat(4), other: fc.nat(4), guest: fc.nat(1), seconds, run },
    { noNullPrototype: true },
  );
}

const anyEvent = eventOf(...PROXMOX, ...FAILURES, ...COMMANDS);
const outage = [
  eventOf("crash", "crash", "partition"),
  eventOf("failover", "failover", "failover", "recover", "move by hand"),
] as const;
/** Independent events would seldom get as far as a failover and its aftermath, so some come in that order. */
const episode = fc.oneof(
  { arbitrary: fc.tuple(anyEvent), weight: 4 },
  fc.tuple(eventOf("add a disk")),
  fc.tuple(...outage),
  fc.tuple(
    ...outage,
    eventOf("boot", "heal"),
    eventOf("migrate", "follow doctor", "failover --delete", "crash"),
  ),
);

export const history: fc.Arbitrary<History> = fc.record(
  {
    nodes: fc.constantFrom(2, 3, 2, 3, 4, 5),
    qdevice: fc.boolean(),
    guests: fc.array(
      fc.record(
        {
          kind: fc.constantFrom(...GUESTS),
          replicas: fc.constantFrom(1, 1, 2, 0),
        },
        { noNullPrototype: true },
      ),
      { minLength: 1, maxLength: 2 },
    ),
    events: fc.array(episode, { minLength: 1, maxLength: 6, size: "max" }),
  },
  { noNullPrototype: true },
);

/** The operator gives up on a command after this long. */
const PATIENCE_MS = 6 * 60_000;
/** How long the whole cluster gets in the end to save what is unreplicated. */
const SETTLE_MS = 10 * 60_000;

/** The first nodes share a site, and each other one has its own. */
interface Sites {
  readonly homeNodes: number;
  readonly equalSubnets: boolean;
}

function layoutOf(nodes: number, { homeNodes, equalSubnets }: Sites) {
  const names = Array.from({ length: nodes }, (_, index) => `pve${index + 1}`);
  return {
    sites: [names.slice(0, homeNodes), ...names.slice(homeNodes).map((name) => [name])],
    equalSubnets,
  };
}

/** Plays a history, and throws if it breaks an invariant. Returns the commands that completed. `sites` enables the network. */
export function play({ nodes, qdevice, guests, events }: History, sites?: Sites): Promise<readonly string[]> {
  return simulate(
    { nodes, qdevice: qdevice && nodes % 2 === 0, ...(sites && layoutOf(nodes, sites)) },
    async (sim) => {
      const ids = guests.map((_, index) => String(100 + index));
      if (guests.some(({ kind }) => kind === "backup only")) addBackupStorage(sim);
      for (const [index, guest] of guests.entries()) await addGuest(sim, String(100 + index), guest);
      const network = sites && (await enableNetwork(sim, ids));
      const player = new Player(sim, ids);
      try {
        for (const one of events.flat()) await player.play(one);
        await player.finish();
        if (network) await sim.wait(30_000);
        network?.check();
        if (network?.assertReachable()) player.completed.push("an offsite guest");
      } catch (cause) {
        const log = sim.log.filter(
          (line) =>
            !/touch -c|holds\.json|pidwait|: sync |stop-stray|flush-volumes|: (?:ip|nft|bridge|sysctl) |write \/run\/tailmox-network/.test(
              line,
            ),
        );
        throw new Error(`${cause}\n${log.slice(-120).join("\n")}`, { cause });
      }
      return player.completed;
    },
  );
}

async function enableNetwork(sim: Simulator, ids: readonly string[]): Promise<NetworkInvariants> {
  const node = sim.node("pve1");
  for (const id of ids) {
    const { path = "" } = node.db.guests.get(id) ?? {};
    node.write(path, cardLine(id, path.includes("/lxc/") ? "ct" : "vm") + node.read(path));
    node.plugged.set(id, portsFor(node, id));
    sim.addresses.set(macOf(id), `192.168.1.${id}`);
  }
  const invariants = new NetworkInvariants(sim, ids);
  await sim.enableNetwork();
  return invariants;
}

async function addGuest(sim: Simulator, id: string, { kind, replicas }: History["guests"][number]) {
  if (kind === "backup only") {
    await addThinGuest(sim, id);
    return backUp(sim, id);
  }
  const others = sim.nodes.slice(1).map(({ name }) => name);
  const isPartial = kind === "unreplicated disk";
  if (isPartial) sim.node("pve1").volumes.set(`${POOL}/vm-${id}-disk-1`, { data: ["empty"], snapshots: [] });
  await sim.addGuest(id, {
    kind: kind === "ct" ? "ct" : "vm",
    disks: kind === "shared" ? ["shared"] : kind === "two disks" ? ["local-zfs", "local-zfs"] : ["local-zfs"],
    ha: kind === "ha",
    replicas: kind === "shared" ? [] : others.slice(0, kind === "ha" ? Math.max(1, replicas) : replicas),
    schedule: "*/5",
    config: isPartial ? `scsi1: local-zfs:vm-${id}-disk-1,replicate=0,size=1G\n` : "",
  });
}

/** Plugs a new disk into a running VM. Like Proxmox, it takes the first slot and the first name that are free. */
function addDisk(sim: Simulator, id: string): void {
  const node = sim.nodes.find((one) => one.canWrite && one.running.has(id));
  const { path = "", node: owner } = node?.db.guests.get(id) ?? {};
  const config = node?.read(path) ?? "";
  const slot = [1, 2, 3].find((index) => !config.includes(`scsi${index}:`));
  const name = [0, 1, 2, 3]
    .map((index) => `vm-${id}-disk-${index}`)
    .find((one) => !node?.volumes.has(`${POOL}/${one}`));
  if (!node || owner !== node.name || !config.includes("scsi0: local-zfs:") || !slot || !name) return;
  sim.log.push(`-- add a disk: ${name} as scsi${slot} on ${node.name}`);
  const disk = { data: ["empty"], snapshots: [] };
  node.volumes.set(`${POOL}/${name}`, disk);
  node.running.set(id, [...(node.running.get(id) ?? []), disk]);
  node.write(path, `${config}scsi${slot}: local-zfs:${name},size=1G\n`);
  for (const one of node.ring) one.sync();
}

class Player {
  readonly completed: string[] = [];
  private readonly invariants: Invariants;
  /** One command runs at a time, as with one operator. */
  private command: Promise<void> | undefined;
  /** `remove` is permanent, so these nodes never boot again. */
  private readonly removed = new Set<SimNode>();

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
  ) {
    this.invariants = new Invariants(sim, ids);
  }

  async play(event: Event): Promise<void> {
    const { sim, invariants } = this;
    invariants.write();
    const command = COMMANDS.find((one) => one === event.kind);
    if (command) {
      await this.command;
      this.command = this.operate(command, event);
      if (event.run !== "background") await invariants.keepingQuorum(this.command);
    } else await this.happen(event);
    await sim.wait(event.seconds * 1_000);
    invariants.check();
  }

  /** Repairs the network, boots the nodes, and lets tailmox and then Proxmox's replication do their work. */
  async finish(): Promise<void> {
    const { sim, invariants } = this;
    invariants.write();
    await this.command;
    sim.log.push("-- everything comes back");
    sim.qdeviceIsland = 0;
    for (const node of sim.nodes) node.island = 0;
    for (const node of sim.nodes) if (!this.removed.has(node)) node.boot();
    sim.networkChanged();
    await sim.wait(20_000);
    await this.runJobs();
    for (let waitedMs = 0; waitedMs < SETTLE_MS && invariants.unsaved().length > 0; waitedMs += 10_000)
      await sim.wait(10_000);
    if (invariants.unsaved().length > 0) await this.rescanAsAdvised();
    await this.runJobs();
    invariants.check();
    invariants.assertSaved();
  }

  /** tailmox only reports a disk that Proxmox has dropped from a configuration, because the guest may have it open. */
  private async rescanAsAdvised(): Promise<void> {
    const { sim } = this;
    const here = sim.nodes.find(({ isQuorate }) => isQuorate);
    const diagnosis = here && (await sim.run(here.name, (cluster) => diagnoseCluster(cluster, 8_000)));
    for (const { fix } of diagnosis?.findings ?? []) {
      const [, name, command] = /^on (\w+): (\w+ rescan --vmid \d+)/.exec(fix) ?? [];
      if (!name || !command) continue;
      sim.log.push(`-- doctor advises: ${fix}`);
      await sim.exec(sim.node(name), sim.node(name).system, command.split(" "));
      this.completed.push("rescan");
    }
  }

  private async runJobs(): Promise<void> {
    const enabled = this.sim.nodes
      .filter(({ canWrite }) => canWrite)
      .flatMap(({ db }) => jobsOf(db))
      .filter((job) => !isOn(job, "disable"));
    for (const id of new Set(enabled.map((job) => job.id))) await this.sim.runJob(id).catch(ignoreExit);
  }

  private async happen({ kind, node: index, other, guest }: Event): Promise<void> {
    const { sim } = this;
    const id = pick(this.ids, guest) ?? "";
    const on = sim.nodes.filter(({ isOn }) => isOn);
    // Most failures hit the node that runs a guest.
    const victim =
      index !== 4 ? (on.find(({ running }) => running.has(id)) ?? pick(on, index)) : pick(on, other);
    const note = (detail = "") => sim.log.push(`-- ${kind} ${detail}`);
    if (kind === "crash" && victim) {
      note(victim.name);
      victim.crash();
    } else if (kind === "boot") {
      const node = pick(
        sim.nodes.filter((one) => !one.isOn && !this.removed.has(one)),
        index,
      );
      note(node?.name);
      node?.boot();
    } else if (kind === "partition" && victim) {
      victim.island = 1 + (other % 2);
      note(`${victim.name} to island ${victim.island}`);
    } else if (kind === "heal") {
      note();
      for (const node of sim.nodes) node.island = 0;
    } else if (kind === "toggle the QDevice") {
      sim.qdeviceIsland = sim.qdeviceIsland === undefined ? 0 : undefined;
      note(sim.qdeviceIsland === undefined ? "off" : "on");
    } else if (kind === "run jobs") await this.runJobs();
    else if (kind === "add a disk") addDisk(sim, id);
    else if (kind === "migrate by hand" || kind === "move by hand") {
      const target = pick(
        on.filter((one) => one.canWrite && one.db.guests.get(id)?.node !== one.name),
        index,
      );
      const source = sim.nodes.find(({ name }) => name === target?.db.guests.get(id)?.node);
      if (!target || !source || target.read("/etc/pve/ha/resources.cfg")?.includes(id)) return;
      note(`${id} from ${source.name} to ${target.name}`);
      if (kind === "migrate by hand" && source.isOn)
        void migrateGuest(source, id, target, true).catch(ignoreExit);
      // This is Proxmox's documented recovery, for a node that is known to be off and a target with a replica.
      const hasReplica =
        jobsOf(target.db, id).length > 0 &&
        datasetsOf(target.db, id).every((name) => target.volumes.get(name)?.snapshots.length);
      if (kind === "move by hand" && !source.isOn && hasReplica) {
        moveConfig(target, id, target.name);
        await sim.wait(3_000);
        await Promise.try(startGuest, target, id).catch(ignoreExit);
      }
    }
    sim.networkChanged();
  }

  private async operate(command: Command, event: Event): Promise<void> {
    const { sim } = this;
    const on = sim.nodes.filter(({ isOn }) => isOn);
    // The operator prefers a node with quorum.
    const quorate = on.filter(({ isQuorate }) => isQuorate);
    const here = pick(event.node < 4 && quorate.length > 0 ? quorate : on, event.node);
    if (!here) return;
    const others = sim.nodes.filter((node) => node !== here);
    const missing = others.filter((node) => !here.ring.includes(node));
    const isAboutFailure = command === "failover" || command === "remove";
    const node = pick(
      isAboutFailure && missing.length > 0
        ? missing
        : command === "migrate" || command.startsWith("replicate")
          ? sim.nodes
          : others,
      event.other,
    );
    const guest = pick(this.ids, event.guest) ?? "";
    const work = this.work(command, here, node?.name ?? "", guest);
    sim.log.push(`-- on ${here.name}: ${command} (${node?.name}, ${guest}, ${event.run})`);
    const limited: Work<unknown> = (cluster, ui) => Promise.race([work(cluster, ui), sim.wait(PATIENCE_MS)]);
    try {
      const outcome = await sim.runUntilKilled(
        here.name,
        typeof event.run === "number" ? event.run : Infinity,
        limited,
      );
      if (outcome === "killed") sim.log.push("-- killed");
      else if (outcome.result !== undefined) this.completed.push(command);
    } catch (error) {
      if (!(error instanceof UserError) || error.code === "E_INTERNAL") sim.defects.push(error);
      sim.log.push(`-- ${error}`);
      if (command === "remove" && node && here.db.nodeNames.includes(node.name)) this.removed.delete(node);
    }
  }

  /** Each resolves to undefined if the command had nothing to do. */
  private work(command: Command, here: SimNode, node: string, guest: string): Work<unknown> {
    const { sim, invariants } = this;
    const consent = { command, yes: true, dryRun: false };
    // The operator confirms that the missing nodes are off only if that is true.
    const acceptRisks = sim.nodes.every((one) => here.reaches(one) || !one.isOn) ? (["alone"] as const) : [];
    const selection = {
      ...consent,
      node,
      guests: [],
      all: true,
      acceptRisks: [...acceptRisks, "missing-data"],
    };
    const saved = { ...consent, id: guest, acceptRisks: [] };
    return async (cluster, given) => {
      const ui = invariants.watchPlans(given, guest);
      switch (command) {
        case "failover":
          return (await failOver(cluster, selection, ui)).guests[0];
        case "failover --test":
          return (await testFailover(cluster, { ...selection, waitMs: 60_000 }, ui))?.guests.find(
            ({ ok }) => ok,
          );
        case "failover --unreplicated":
          return showSavedData(cluster, saved, ui);
        case "failover --delete":
          return deleteSavedData(cluster, saved, ui);
        case "migrate": {
          const request = {
            guests: [guest],
            target: node,
            from: undefined,
            limitMbit: undefined,
            restart: false,
            overcommit: false,
            restore: true,
          };
          const { migrations } = await findMigrations(cluster, request);
          await applySteps(
            cluster.here,
            (await planMigrations(cluster, migrations, request)).steps,
            ui.progress,
          );
          return migrations[0];
        }
        case "replicate":
          return replicateGuests(cluster, { ...consent, guests: [guest], target: node, schedule: "*/5" }, ui);
        case "replicate --remove":
          return removeReplicas(cluster, { ...consent, guests: [guest], target: node, keep: false }, ui);
        case "recover":
          return recoverCluster(cluster, { ...consent, keep: undefined, acceptRisks }, ui);
        case "remove":
          if (sim.node(node).isOn) return undefined;
          this.removed.add(sim.node(node));
          return removeFromCluster(cluster, { ...consent, node, acceptRisks, plane: undefined }, ui);
        case "upgrade":
          offerKernel(sim.node(node));
          return upgradeCluster(cluster, { ...consent, move: [], acceptRisks: [], waitMs: 240_000 }, ui);
        case "doctor --fix":
          return (await repairCluster(cluster, { ...consent, withinMs: 8_000 }, ui)).fixed[0];
        case "follow doctor":
          for (const { fix } of (await diagnoseCluster(cluster, 8_000)).findings) {
            const advice = parseAdvice(fix);
            if (!advice) continue;
            sim.log.push(`-- doctor advises: ${fix}`);
            return this.work(
              advice.command,
              here,
              advice.node ?? node,
              advice.guest ?? guest,
            )(cluster, given);
          }
      }
    };
  }
}

/** Finds the first command in a finding's advice that changes something. */
function parseAdvice(
  fix: string,
): { command: Command; node?: string | undefined; guest?: string | undefined } | undefined {
  const [, name, args = ""] =
    /tailmox (failover(?= pve| --)|migrate|recover|remove|upgrade|replicate|doctor --fix)((?: (?:pve\d|\d[\d-]*|--[a-z]+))*)/.exec(
      fix,
    ) ?? [];
  const flag = ["--delete", "--unreplicated", "--remove", "--test"].find((one) => args.includes(one));
  const command = COMMANDS.find((one) => one === (flag ? `${name} ${flag}` : name));
  return command && { command, node: /pve\d/.exec(args)?.[0], guest: / (\d[\d-]*)/.exec(args)?.[1] };
}

function pick<T>(among: readonly T[], index: number): T | undefined {
  return among[index % among.length];
}
