/** An owner with pve1 at home and pve2 at the parents', whose containers keep their files in directories of pve1. */

import { spyOn, test } from "bun:test";
import * as report from "../../../src/cli/report-error.ts";
import * as run from "../../../src/cli/run.ts";
import { makeScreen } from "../../../src/cli/screen.ts";
import { UserError } from "../../../src/errors.ts";
import { runCommand } from "../../../src/program.ts";
import { MIRRORS_STATE, type Mirror } from "../../../src/state/records/mirrors.ts";
import { MIRROR_PREFIX, mirrorId } from "../../../src/storage-tools/mirror-names.ts";
import { untilIdle } from "../../sim/days.ts";
import { directoriesOf } from "../../sim/guest-directories.ts";
import { runStep } from "../../sim/histories/timer.ts";
import { directoryTraffic } from "../../sim/programs/directory-copies.ts";
import { pausedGuests } from "../../sim/programs/guests.ts";
import { type GuestSpec, type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { type Entries, entriesBelow } from "../../sim/trees.ts";
import type { SimNode } from "../../sim/world.ts";

export type Storage = "thin" | "zfs";
/** The content of each file, by its path. */
export type Files = Record<string, string>;

export const PHOTOS = "/mnt/disk/photos";
export const ALBUM: Files = { "2025/beach.jpg": "beach", "2025/snow.jpg": "snow", "2026/cake.jpg": "cake" };
export const PHOTO_BYTES = 5e6;

export const layoutOf = (storage: Storage) =>
  ({ nodes: 2, qdevice: true, storage, namedSites: { home: ["pve1"], parents: ["pve2"] } }) as const;

export function onThin(title: string, story: (owner: Owner) => Promise<void>): void {
  test(title, () => simulate(layoutOf("thin"), (sim) => story(new Owner(sim))));
}

/** pve3 is at a site of its own. */
export function onThreeSites(title: string, story: (owner: Owner) => Promise<void>): void {
  const layout = {
    storage: "thin",
    namedSites: { home: ["pve1"], parents: ["pve2"], office: ["pve3"] },
  } as const;
  test(title, () => simulate(layout, (sim) => story(new Owner(sim))));
}

export function onBoth(title: string, story: (owner: Owner) => Promise<void>): void {
  for (const storage of ["thin", "zfs"] as const)
    test(`${storage}: ${title}`, () => simulate(layoutOf(storage), (sim) => story(new Owner(sim))));
}

export function manyFiles(count: number, content = "scan"): Files {
  return Object.fromEntries(
    Array.from({ length: count }, (_, at) => [`scans/${at}.pdf`, `${content} ${at}`]),
  );
}

const filesIn = (entries: Entries = new Map()): Files =>
  Object.fromEntries(
    [...entries].flatMap(([path, { type, content }]) => (type === "f" ? [[path, content]] : [])),
  );

export class Owner {
  readonly home: SimNode;
  readonly away: SimNode;

  constructor(readonly sim: Simulator) {
    [this.home, this.away] = [sim.node("pve1"), sim.node("pve2")];
  }

  /** The containers have ALBUM on /data, from a disk of its own, and the first pass has ended. */
  async withPhotos(ids: readonly string[] = ["100"], spec: GuestSpec = {}): Promise<void> {
    this.home.trees.mountDisk("/mnt/disk");
    this.put(PHOTOS, ALBUM);
    for (const id of ids) await this.addContainer(id, PHOTOS, spec);
    await this.switchOn();
  }

  addContainer(id: string, path: string, spec: GuestSpec = {}): Promise<void> {
    const config = `mp0: ${path},mp=/data,replicate=0\n`;
    return this.sim.addGuest(id, { kind: "ct", replicas: ["pve2"], schedule: "*/15", config, ...spec });
  }

  async switchOn(): Promise<void> {
    await this.type("config set replicate-directories on");
    await this.settle();
  }

  /** Writes files on a node. A content of null deletes a file or a directory. */
  put(root: string, files: Record<string, string | null>, bytes = PHOTO_BYTES, node = this.home): void {
    node.trees.edit(root, (editor, rest) => {
      editor.makeDirectory(rest);
      for (const [name, content] of Object.entries(files)) {
        const path = rest === "" ? name : `${rest}/${name}`;
        if (content === null) editor.remove(path);
        else editor.write(path, content, bytes);
      }
    });
  }

  files(path = PHOTOS, node = this.home): Files {
    return filesIn(node.trees.treeAt(path));
  }

  /** Where a running guest has a directory. */
  placeOf(id: string, inside = "/data"): { readonly node: SimNode; readonly path: string } {
    const node = this.sim.nodes.find(({ running }) => running.has(id));
    const path = node && directoriesOf(node, id).get(inside);
    if (!node || path === undefined) throw new Error(`guest ${id} does not run, or has no ${inside}`);
    return { node, path };
  }

  seenBy(id: string, inside?: string): Files {
    const { node, path } = this.placeOf(id, inside);
    return this.files(path, node);
  }

  writeIn(id: string, files: Record<string, string | null>, inside?: string): void {
    const { node, path } = this.placeOf(id, inside);
    this.put(path, files, PHOTO_BYTES, node);
  }

  /** A database and its log are rewritten together, whenever the guest can. Without a guest, the host does that. */
  keepWriting(id?: string): { last(): string; stop(): void } {
    let count = 0;
    const stop = this.sim.clock.every(300, () => {
      const node = this.sim.nodes.find(({ running }) => id && running.has(id));
      if (id && (!node || node.remember(pausedGuests).has(id))) return;
      const files = { "db/main.db": `commit ${++count}`, "db/main.db-wal": `commit ${count}` };
      if (id) this.writeIn(id, files);
      else this.put(PHOTOS, files);
    });
    return { last: () => `commit ${count}`, stop };
  }

  /** The volumes of all mirrors on pve2, with the versions of ZFS under the names that they have on LVM-thin. */
  private stored() {
    return [...this.away.volumes]
      .filter(([name]) => name.includes(MIRROR_PREFIX))
      .flatMap(([path, volume]) => {
        const name = path.slice(path.indexOf(MIRROR_PREFIX) + MIRROR_PREFIX.length);
        const snapshots = volume.snapshots.map((one) => ({ name: `${name}.${one.name}`, data: one.data }));
        return [{ name, data: volume.data }, ...snapshots];
      });
  }

  /** The versions of a directory on pve2, oldest first, or its clones. */
  versions(path = PHOTOS, use: "" | "live-" | "view-" = ""): { name: string; files: Files }[] {
    const prefix = `${mirrorId("pve1", path)}.${use}v`;
    return this.stored()
      .filter(({ name }) => name.startsWith(prefix) && /\d/.test(name.charAt(prefix.length)))
      .map(({ name, data }) => ({
        name: name.slice(prefix.length - 1),
        files: filesIn(entriesBelow(this.away.trees.entriesOf({ data, snapshots: [] }), "files")),
      }))
      .sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  }

  mirrored(path = PHOTOS): Files | undefined {
    return this.versions(path).at(-1)?.files;
  }

  get volumes(): string[] {
    return this.stored().map(({ name }) => name);
  }

  record(path = PHOTOS): Mirror | undefined {
    const { mirrors } = MIRRORS_STATE.schema.parse(
      JSON.parse(this.away.read(MIRRORS_STATE.path) ?? '{"mirrors":[]}'),
    );
    return mirrors.find((one) => one.path === path);
  }

  /** The bytes of files that cross the link meanwhile. */
  async sentDuring(work: () => Promise<unknown>): Promise<number> {
    directoryTraffic.set(this.sim, 0);
    await work();
    return directoryTraffic.get(this.sim) ?? 0;
  }

  /** The timer runs on each node, and what it has started ends. */
  async settle(): Promise<void> {
    await Promise.all(this.sim.nodes.filter(({ isOn }) => isOn).map((node) => runStep(this.sim, node)));
    await untilIdle(this.sim);
  }

  /** The clock leaps, and then the syncs and the timer run once. */
  async later(hours = 1): Promise<void> {
    this.sim.clock.leap(60 * hours);
    await this.sim.wait(60_000);
    await untilIdle(this.sim);
    await this.settle();
  }

  async failOver(options = "--all"): Promise<string> {
    await this.sim.crash("pve1");
    return this.type(`failover pve1 ${options}`);
  }

  async bootHome(): Promise<void> {
    await this.sim.boot("pve1");
    await this.sim.wait(180_000);
    await untilIdle(this.sim);
  }

  /** Returns what `tailmox LINE` prints until it ends or is killed, with its error, as one line. It has --yes. */
  async type(line: string, on = "pve2"): Promise<string> {
    const mocks: { mockRestore(): void }[] = [];
    const journal = console.log;
    const printed: string[] = [];
    // A killed command never ends, so it could not remove its own mocks.
    await this.sim.runUntilKilled(on, Infinity, typed(line, mocks, printed)).finally(() => {
      console.log = journal;
      for (const mock of mocks) mock.mockRestore();
    });
    const screen = printed.join("");
    if (process.env.TAILMOX_SCREENS) process.stdout.write(`\n# tailmox ${line}\n${screen}\n`);
    return screen.replace(/\s+/g, " ");
  }
}

/** A command line as the work of `Simulator.run`. */
function typed(line: string, mocks: { mockRestore(): void }[], printed: string[]): Work<void> {
  return async (cluster, ui) => {
    const print = (text: string) => void printed.push(text);
    const screen = makeScreen({ write: print });
    const asks = !/^(?:status|doctor|replicate$)/.test(line);

    mocks.push(
      spyOn(report, "assertRoot").mockReturnValue(),
      spyOn(run, "openOwnCluster").mockResolvedValue(cluster),
      spyOn(run, "openOwnClusterReadOnly").mockResolvedValue(cluster),
      spyOn(run, "changeHere").mockImplementation(async (_command, _flags, work) => {
        const { lines, failure } = await work({ ...ui, screen, progress: screen, guide: undefined });
        screen.say(lines.join("\n"));
        if (failure) throw failure;
        return 0;
      }),
    );
    console.log = (more: unknown) => print(`${more}\n`);
    try {
      await runCommand([...line.split(" "), ...(asks ? ["--yes"] : [])]);
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      print(`\nERROR ${error.code}: ${error.message}\n  ${error.likely}\n  ${error.fix}\n`);
    }
  };
}
