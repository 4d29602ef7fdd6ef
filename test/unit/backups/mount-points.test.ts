/** Which mount points `setup` adds to a container's backup. */

import { expect, test } from "bun:test";
import { addBackupStorage } from "../../sim/programs/backups.ts";
import { parsedOn } from "../../sim/programs/guest-tasks.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { cutPower, failOverAll, setServer } from "../failover/from-backup/two-homes.ts";
import { passNight } from "../setup/home-story.ts";
import { owner } from "../setup/simulated.ts";
import { container, LOCAL, loadPair, NAS, PAIR, type Pair, setUpBackups, thinOn } from "./pair.ts";

const CONFIG = "/etc/pve/nodes/pve1/lxc/100.conf";
const mount = (at: number, gib: number, more = "", volume = `local:100/vm-100-disk-${at + 1}.raw`) =>
  `mp${at}: ${volume},mp=/srv/${at},size=${gib}G${more}\n`;
const withMounts = (lines: string): Pair => ({ guests: { 100: container("100", 4, lines) } });
const included = (sim: Simulator) =>
  [...parsedOn(sim.node("pve1"), "100").settings].flatMap(([key, value]) =>
    value.includes("backup=1") ? key : [],
  );

test("after nothing but Enter, a container is restored with the data of its mount point", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, withMounts(mount(0, 20)));
    const dataOn = (node: string) =>
      sim
        .node(node)
        .running.get("100")
        ?.flatMap(({ data }) => data);
    const before = dataOn("pve1");
    await setUpBackups(sim, { guide: owner(sim) });
    expect(sim.output.join("\n")).toContain("include /srv/0 (21 GB) of guest 100 (ct100) in its backups");
    expect(sim.output.join("\n")).not.toContain("lacks mp0");
    await passNight(sim);
    await cutPower(sim);
    await sim.run("pve2", failOverAll);
    expect([before?.length, dataOn("pve2")]).toEqual([2, before]);
  }));

test.each<[string, Pair]>([
  ["its own node has no room for the archive", { home: { local: [225, 100] } }],
  [
    "the other node has no room to restore it",
    {
      away: { local: [500, 4], "local-lvm": [150] },
      storages: LOCAL.replace(",images,rootdir", ",images,rootdir\n\tnodes pve1") + thinOn("pve2"),
    },
  ],
])("a large mount point stays out if %s, and does not cost a small one its place", (_, pair) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      home: { local: [2_000, 200] },
      ...withMounts(mount(0, 100) + mount(1, 8)),
      ...pair,
    });
    await setUpBackups(sim);
    expect(included(sim)).toEqual(["mp1"]);
    expect(sim.output.join("\n")).toContain("!! The backup of guest 100 (ct100) lacks mp0.");
  }),
);

test.each<[string, string, ((sim: Simulator) => unknown) | null]>([
  ["has backup=0", mount(0, 8, ",backup=0"), null],
  ["is in a protected container", `${mount(0, 8)}protection: 1\n`, null],
  ["belongs to another guest", mount(0, 8, "", "local:101/vm-101-disk-1.raw"), null],
  [
    "has a pending change",
    mount(0, 8),
    (sim) =>
      sim
        .node("pve1")
        .write(CONFIG, `${sim.node("pve1").read(CONFIG)}\n[pve:pending]\n${mount(0, 8, ",ro=1")}`),
  ],
  [
    "is at another site",
    mount(0, 8, "", "nas:100/vm-100-disk-1.raw"),
    (sim) => setServer(sim, "nas", "parents"),
  ],
  [
    "would also enlarge the archives of the owner's job",
    mount(0, 8),
    (sim) => {
      addBackupStorage(sim, "pbs");
      sim
        .node("pve1")
        .write("/etc/pve/jobs.cfg", "vzdump: own\n\tschedule 00:30\n\tall 1\n\tstorage vault\n");
      return setServer(sim, "vault", "home");
    },
  ],
])("a mount point that %s stays as it is", (_, lines, prepare) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { ...withMounts(lines), storages: LOCAL + thinOn("pve2") + NAS });
    await prepare?.(sim);
    await setUpBackups(sim);
    expect(sim.output.join("\n")).toContain("A Proxmox job of tailmox backs up guest 100");
    expect(included(sim)).toEqual([]);
  }),
);

test("the owner can decline a mount point, and a dry run changes none", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, withMounts(mount(0, 8) + mount(1, 8)));
    await setUpBackups(sim, { dryRun: true });
    expect(included(sim)).toEqual([]);
    await setUpBackups(sim, { guide: owner(sim, [/Which should it include/, "-100:mp0"]) });
    expect(included(sim)).toEqual(["mp1"]);
  }));
