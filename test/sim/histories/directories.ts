import { EMPTY_DIRECTORY, MIRRORS_PATH } from "../../../src/storage-tools/mirror-names.ts";
import { SET_ASIDE } from "../../../src/storage-tools/rsync/directories.ts";
import { layoutOf, Owner, PHOTOS } from "../../unit/directories/owner.ts";
import { TORN } from "../programs/directory-copies.ts";
import { simulate } from "../simulator.ts";
import type { Disk } from "../trees.ts";
import { Exit } from "../world.ts";

/*
 * Random histories of two containers that share a directory. They have seeds of their own, and each write has its own
 * content. A content is discarded on purpose when a guest overwrites or deletes it.
 *
 * 1. Every other content is at home, where it may be set aside, or in a clone.
 * 2. No guest ever finds a torn file.
 * 3. Once all guests have left a clone without its changes, no guest finds those again.
 * 4. A guest that fails over to home has its original directory.
 * 5. In the end both guests run at home, the mirror has all that is there, and `doctor` names each clone that is left.
 */

const IDS = ["100", "101"];
const FOLDERS = ["", "2025/", "2026/", "2026/may/", "db/"];

class History {
  readonly events: string[] = [];
  private readonly wanted = new Set<string>();
  /** The contents that are only in clones which all guests have left. */
  private readonly abandoned = new Set<string>();
  private draws = 0;

  constructor(
    private readonly owner: Owner,
    private readonly seed: number,
    private readonly disk: Disk,
  ) {
    for (const content of Object.values(owner.files())) this.wanted.add(content);
  }

  private below(count: number): number {
    return Number(BigInt(Bun.hash(`${this.seed} ${++this.draws}`)) % BigInt(count));
  }

  private pick<T>(among: readonly T[]): T | undefined {
    return among[this.below(among.length || 1)];
  }

  private write(): void {
    const { owner } = this;
    const id = this.pick(IDS.filter((one) => owner.sim.runningOn(one).length === 1));
    if (id === undefined || !owner.placeOf(id).node.has(owner.placeOf(id).path)) return;
    const files = owner.seenBy(id);
    const old = this.pick(Object.keys(files).filter((path) => !path.startsWith(SET_ASIDE)));
    const content = `write ${this.draws} of ${id}`;
    const path = (this.below(2) === 0 && old) || `${this.pick(FOLDERS)}${this.below(4)}.jpg`;
    const isDeletion = path === old && this.below(3) === 0;
    this.wanted.delete(files[path] ?? "");
    if (!isDeletion) this.wanted.add(content);
    owner.writeIn(id, { [path]: isDeletion ? null : content });
    owner.sim.write(id);
    this.events.push(
      `${id} on ${owner.placeOf(id).node.name} ${isDeletion ? "deletes" : `puts "${content}" in`} ${path}`,
    );
  }

  private async type(line: string, on = "pve2"): Promise<string> {
    const { sim } = this.owner;
    const screen = sim.node(on).isOn ? await this.owner.type(line, on) : "";
    this.events.push(`tailmox ${line}: ${/ERROR.{0,250}/.exec(screen)?.[0] ?? "ok"}`);
    return screen;
  }

  /** A node loses its power at one of the next changes of any command or service. */
  private async withPowerCut(work: () => Promise<unknown>): Promise<void> {
    const { sim } = this.owner;
    const [victim, at] = [this.pick(sim.nodes), 1 + this.below(50)];
    let count = 0;
    const index = sim.onChange.push((line) => {
      if (++count !== at) return;
      this.events.push(`${victim?.name} loses its power at ${line.slice(0, 100)}`);
      victim?.crash();
    });
    await work();
    sim.onChange.splice(index - 1, 1);
    await sim.wait(20_000);
  }

  private async pct(verb: string, id: string): Promise<void> {
    const { sim } = this.owner;
    const node = sim.nodes.find((one) => one.canWrite && one.db.guests.get(id)?.node === one.name);
    this.events.push(`pct ${verb} ${id}`);
    if (!node || node.running.has(id) === (verb === "start")) return;
    await sim.exec(node, node.system, ["pct", verb, id]).catch((error: unknown) => {
      if (!(error instanceof Exit)) throw error;
    });
  }

  private async bootAll(): Promise<void> {
    const { sim } = this.owner;
    const off = sim.nodes.filter(({ isOn }) => !isOn);
    for (const { name } of off) await sim.boot(name);
    if (off.length > 0) await sim.wait(180_000);
  }

  private readonly actions: Readonly<Record<string, () => Promise<unknown>>> = {
    "an hour passes": () => this.owner.later(),
    "an hour passes with a power cut": () => this.withPowerCut(() => this.owner.later()),
    "home fails": async () => {
      await this.owner.sim.crash("pve1");
      await this.type(`failover pve1 ${this.pick(["--all", "--all", "100", "101"])}`);
    },
    "an undo, and home fails at once": async () => {
      await this.bootAll();
      await this.type("failback --undo");
      this.check();
      await this.actions["home fails"]?.();
    },
    "the stand-in is lost": async () => {
      const { owner } = this;
      await this.bootAll();
      // Without a sync, home has no replica from which the guests could start.
      if (this.below(4) > 0) await owner.later();
      this.write();
      await owner.sim.crash("pve2");
      await this.type(
        `failover pve2 ${this.pick(["--all", "--all", "100", "101"])} --accept-risk missing-data`,
        "pve1",
      );
    },
    "the nodes boot": () => this.bootAll(),
    "a guest stops": () => this.pct("stop", this.pick(IDS) ?? ""),
    "a guest starts": () => this.pct("start", this.pick(IDS) ?? ""),
    "a failback": async () => {
      await this.bootAll();
      await this.type(`failback${this.pick(["", "", " pve1 100", " pve1 101", " --undo"])}`);
    },
    "a failback with a power cut": async () => {
      await this.bootAll();
      await this.withPowerCut(() => this.type("failback"));
    },
  };

  async step(): Promise<void> {
    const isAway = IDS.some((id) => this.owner.away.db.guests.get(id)?.node === "pve2");
    const likely = isAway
      ? [
          "a failback",
          "a failback with a power cut",
          "an undo, and home fails at once",
          "the stand-in is lost",
        ]
      : ["home fails", "home fails", "an hour passes"];
    const name = this.pick([...Object.keys(this.actions), ...likely]) ?? "";
    for (let count = this.below(4); count > 0; count--) this.write();
    this.events.push(`-- ${name}`);
    await this.actions[name]?.();
    this.check();
  }

  private check(): void {
    const { owner } = this;
    const inClones = owner.versions(PHOTOS, "live-").flatMap(({ files }) => Object.values(files));
    const atHome = new Set(this.disk.entries.values().map(({ content }) => content));
    const [lost] = this.wanted.difference(atHome).difference(new Set(inClones));
    if (lost !== undefined) throw new Error(`a file has been lost: ${lost}`);
    for (const id of IDS.filter((one) => owner.sim.runningOn(one).length > 0)) {
      const seen = new Set(Object.values(owner.seenBy(id)));
      if (seen.has(TORN)) throw new Error(`a guest has a torn file: ${id}`);
      const [again] = seen.intersection(this.abandoned);
      if (again !== undefined) throw new Error(`guest ${id} has a file that was left behind: ${again}`);
      if (owner.placeOf(id).path === EMPTY_DIRECTORY) throw new Error(`guest ${id} lacks its directory`);
    }
    const { home } = owner;
    const usesClone = (id: string) =>
      home.db.files.get(home.db.guests.get(id)?.path ?? "")?.includes(MIRRORS_PATH);
    if (home.canWrite && !IDS.some(usesClone))
      for (const content of this.wanted.difference(atHome)) this.abandoned.add(content);
  }

  async finish(): Promise<void> {
    const { owner } = this;
    await this.bootAll();
    await owner.later();
    // An interrupted --undo is finished by the same command, and a guest that has run twice needs some minutes.
    for (let round = 0; round < 2; round++)
      if ((await this.type("failback")).includes("ERROR")) await owner.later();
    for (const id of IDS) await this.pct("start", id);
    await owner.later();
    await owner.settle();
    this.check();
    if (IDS.some((id) => owner.sim.runningOn(id).join() !== "pve1" || owner.placeOf(id).path !== PHOTOS))
      throw new Error("a guest does not run at home");
    if (!Bun.deepEquals(owner.mirrored(), owner.files())) throw new Error("the mirror is not current");
    const doctor = await this.type("doctor");
    if (owner.versions(PHOTOS, "live-").some(({ name }) => !doctor.includes(`live-${name}/`)))
      throw new Error("doctor does not name a clone");
  }
}

/** Even seeds play on LVM-thin. Throws with the events if an invariant is broken. */
export function playDirectories(seed: number, length = 10): Promise<void> {
  return simulate(layoutOf(seed % 2 === 0 ? "thin" : "zfs"), async (sim) => {
    const owner = new Owner(sim);
    await owner.withPhotos(IDS);
    const { source } = owner.home.trees.locate(PHOTOS).mount;
    if (!("entries" in source)) throw new Error("the photos are not on a disk of their own");
    const history = new History(owner, seed, source);
    try {
      for (let count = 0; count < length; count++) await history.step();
      await history.finish();
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause}\n${history.events.join("\n")}`, { cause });
    }
  });
}
