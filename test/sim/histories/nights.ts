import { basename } from "node:path/posix";
import { COPIES_STORAGE } from "../../../src/state/records/backup-copies.ts";
import { type ArchiveFile, archivesOn } from "../archives.ts";
import { untilIdle } from "../days.ts";
import { storeSettings } from "../isolated-boot.ts";
import { readLarge } from "../large-files.ts";
import { isBackingUp } from "../programs/archive-jobs.ts";
import { allJobsOf } from "../programs/replication.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode } from "../world.ts";
import { ANY, type Event, pick, type Time } from "./history.ts";
import { generationIn } from "./identities.ts";
import { runStep } from "./timer.ts";

/* Nightly backups at the other site, and clocks that go wrong. */

const HOUR_MS = 3_600_000;

export async function prepareBackups(sim: Simulator): Promise<void> {
  storeSettings(sim.node("pve1"), { "backup-copies": "on" });
  // The first run only finds the sites.
  for (let round = 0; round < 2; round++) await sim.applySettings();
  // Proxmox's scheduler has to have seen the job before it can find it due.
  await sim.wait(60_000);
  await passANight(sim);
}

/** Returns how it ended. */
export async function passTime(sim: Simulator, kind: Time, event: Event): Promise<string> {
  const linesBefore = sim.log.length;
  await TIME_EVENTS[kind](sim, event);
  const hasBackedUp = sim.log.slice(linesBefore).some((line) => / vzdump \d+ in the mode/.test(line));
  return hasBackedUp || kind.includes("clock") ? "completed" : "no backup";
}

const TIME_EVENTS: Record<Time, (sim: Simulator, event: Event) => unknown> = {
  "a night passes": passANight,
  "a backup begins": beginBackup,
  "a copy begins": beginCopy,
  "a clock jumps"(sim, { node, other }) {
    const victim = pick(sim.nodes, node === ANY ? 0 : node);
    const hours = pick([-2, 2, -30, 30, -0.025, 0.025, -2, -30], other) ?? 0;
    sim.log.push(`-- the clock of ${victim?.name} jumps by ${hours} h`);
    if (victim) victim.clockErrorMs += hours * HOUR_MS;
  },
  "the clocks are set": setClocks,
};

/** How far `leapClocks` has moved all clocks, which is no error of theirs. */
const leaps = new WeakMap<Simulator, number>();

/** Only the clocks move, because simulating that time would be slow. */
export function leapClocks(sim: Simulator, hours: number): void {
  leaps.set(sim, (leaps.get(sim) ?? 0) + hours * HOUR_MS);
  for (const node of sim.nodes) node.clockErrorMs += hours * HOUR_MS;
}

function setClocks(sim: Simulator): void {
  sim.log.push("-- the clocks are set");
  for (const node of sim.nodes) node.clockErrorMs = leaps.get(sim) ?? 0;
}

async function beginBackup(sim: Simulator): Promise<void> {
  sim.log.push("-- a night passes");
  leapClocks(sim, 24);
  // The scheduler looks once a minute.
  for (let waitedS = 0; waitedS < 62 && !sim.nodes.some(isBackingUp); waitedS += 2) await sim.wait(2_000);
}

async function beginCopy(sim: Simulator): Promise<void> {
  await beginBackup(sim);
  for (let waitedS = 0; waitedS < 180 && sim.nodes.some(isBackingUp); waitedS += 2) await sim.wait(2_000);
  await Promise.all(sim.nodes.filter(({ isOn }) => isOn).map((node) => runStep(sim, node)));
}

async function passANight(sim: Simulator): Promise<void> {
  await beginCopy(sim);
  await untilIdle(sim);
}

export const FROM_BACKUP = "a failover from a backup";
export const COPIED = "a backup reaches the other site";

/**
 * What must hold for the nightly backups. An archive's age is that of its last write, whatever its name says, and it is on
 * a guest's line of history if the running guest has that write.
 *
 * 1. What a failover restores has all of the newest archive on that line which its target has.
 * 2. No node loses the data of its newest archive on the line of a guest that runs on another node.
 * 3. No node loses its last archive of any guest, whether that has been deleted or not.
 * 4. In the end, each running guest without a replica has a backup of the last night on another node.
 */
export class BackupInvariants {
  readonly outcomes: { what: string; end: string }[] = [];
  /** The guests for which the owner has accepted the plan of a failover from a backup. */
  readonly failingOver = new Set<string>();
  /** By node, VMID and generation: the writes of the guest on the other node, and the last of them that it has in an archive. */
  private readonly lines = new Map<string, readonly string[]>();
  private readonly newest = new Map<string, string>();
  private readonly archived = new Set<string>();
  private violation: string | undefined;

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
  ) {
    sim.onChange.push((line) => {
      const [, name = "", file = ""] = /^(\w+): .*--unit=tailmox-restore-\d.*:backup\/(\S+)/.exec(line) ?? [];
      if (file !== "") this.checkRestore(sim.node(name), file);
    });
  }

  private checkRestore(node: SimNode, name: string): void {
    const archive = archivesOf(node).find((one) => one.name === name);
    if (!archive || !this.failingOver.delete(archive.id)) return;
    this.outcomes.push({ what: FROM_BACKUP, end: "completed" });
    const line = this.lines.get(`${node.name} ${archive.id} ${archive.generation}`) ?? [];
    const newest = newestOnLine(node, archive.id, archive.generation, line);
    if (newest !== undefined && !archive.writes.includes(newest))
      this.violation ??= `a failover has passed over a newer backup: it restores ${name} on ${node.name}`;
  }

  check(): void {
    for (const [id, host] of this.hosts())
      for (const node of this.sim.nodes.filter(
        (one) => one !== host && one.db.guests.get(id)?.node === host.name,
      )) {
        const generation = generationOn(host, id);
        const [key, line] = [`${node.name} ${id} ${generation}`, host.running.get(id)?.[0]?.data ?? []];
        const [had, has] = [this.newest.get(key) ?? "", newestOnLine(node, id, generation, line)];
        if (line.includes(had) && !archivesOf(node).some(({ writes }) => writes.includes(had)))
          this.violation ??= `the newest backup of guest ${id} has been deleted: on ${node.name}`;
        if (has !== undefined && has !== had) this.outcomes.push({ what: COPIED, end: "completed" });
        this.lines.set(key, line);
        this.newest.set(key, has ?? "");
      }
    const present = this.sim.nodes.flatMap((node) =>
      archivesOf(node).map(({ id, generation }) => `${id} of the generation ${generation} on ${node.name}`),
    );
    for (const one of this.archived)
      if (!present.includes(one)) this.violation ??= `the last backup of a guest has been deleted: ${one}`;
    for (const one of present) this.archived.add(one);
    if (this.violation) throw new Error(this.violation);
  }

  /** Corrects the clocks, and lets nights pass. After each one that has left a guest out, the owner may help. */
  async assertCurrent(help: () => Promise<void>): Promise<void> {
    const { sim } = this;
    setClocks(sim);
    const serial = Number(sim.nextSerial());
    const findLacking = () =>
      this.hosts().find(
        ([id, host]) =>
          host.ring.length > 1 &&
          allJobsOf(host.db, id).length === 0 &&
          host.ring.every((node) => node === host || newestOf(node, id, generationOn(host, id)) < serial),
      );
    for (const id of this.ids) sim.write(id);
    for (let night = 0; night < MOST_NIGHTS && findLacking(); night++) {
      if (night > 0) await help();
      await passANight(sim);
    }
    this.check();
    const [id] = findLacking() ?? [];
    if (id) throw new Error(`guest ${id} gets no backup at the other site`);
  }

  private hosts(): (readonly [string, SimNode])[] {
    return this.ids.flatMap((id) =>
      this.sim.nodes
        .filter(({ running, db, name }) => running.has(id) && db.guests.get(id)?.node === name)
        .map((node) => [id, node] as const),
    );
  }
}

/** Proxmox's scheduler waits until its clock has passed the last run again, and a clock may have been days ahead. */
const MOST_NIGHTS = 4;

function generationOn({ db }: SimNode, id: string): string | undefined {
  return generationIn(db.files.get(db.guests.get(id)?.path ?? ""));
}

function archivesOf(node: SimNode) {
  return archivesOn(node, COPIES_STORAGE).flatMap((path) => {
    const file = readLarge<ArchiveFile>(node, path);
    if (!file) return [];
    const writes = file.disks[0]?.[1] ?? [];
    const serial = Number(/\d+/.exec(writes.at(-1) ?? "")?.[0] ?? 0);
    return { name: basename(path), id: file.id, generation: generationIn(file.config), writes, serial };
  });
}

/** The last write of `line` with which one of the node's archives ends. */
function newestOnLine(node: SimNode, id: string, generation: string | undefined, line: readonly string[]) {
  const own = archivesOf(node).filter((one) => one.id === id && one.generation === generation);
  return line.findLast((write) => own.some(({ writes }) => writes.at(-1) === write));
}

function newestOf(node: SimNode, id: string, generation: string | undefined): number {
  const own = archivesOf(node).filter((one) => one.id === id && one.generation === generation);
  return Math.max(0, ...own.map(({ serial }) => serial));
}
