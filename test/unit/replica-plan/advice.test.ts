import { expect, test } from "bun:test";
import { obstacleOf } from "../../../src/errors.ts";
import { parseSections, type Section, withSetting } from "../../../src/pve/files/section-file.ts";
import { withoutSnapshots } from "../../../src/pve/guests/edit-config.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import { isAvailableOn, zfsPoolOf } from "../../../src/pve/guests/storage.ts";
import type { Room } from "../../../src/replica-plan/types.ts";
import { STAGES } from "../../../src/setup/setup.ts";
import { replicatedGuest } from "../../../src/storage/replicated-guest.ts";
import { poolOf } from "../../../src/storage-tools/volume-names.ts";
import { simulate } from "../../sim/simulator.ts";
import { runSetup } from "../setup/simulated.ts";

const zfs = (id: string, pool: string, nodes: string) =>
  `zfspool: ${id}\n\tpool ${pool}\n\tnodes ${nodes}\n\n`;
const thin = (nodes: string) => `lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tnodes ${nodes}\n\n`;
const root = (nodes: string) => zfs("local-zfs", "rpool/data", nodes);
const disk = (storage: string, slot = 0) => `scsi${slot}: ${storage}:vm-100-disk-${slot},size=8G\n`;
const ROOMY: Room = { freeIn: () => 1e12, toSend: () => 0 };

/** Two hosts with guest 100 on pve1, reduced to what the advised commands need and change. */
class Hosts {
  storages: Section[];
  config: string;
  readonly jobs = [];
  readonly homes = new Map([["100", "pve1"]]);
  /** Such as "pve1 rpool/data". */
  datasets: string[];

  constructor(storages: string, config: string) {
    this.storages = parseSections(storages);
    this.config = config;
    this.datasets = this.configured().flatMap((name) => [name, poolOf(name)]);
  }

  configured(): string[] {
    return ["pve1", "pve2"].flatMap((node) =>
      this.storages.flatMap((one) =>
        zfsPoolOf(one) && isAvailableOn(one, node) ? `${node} ${zfsPoolOf(one)}` : [],
      ),
    );
  }

  async advice(): Promise<string | undefined> {
    const guest = setupOf({ id: "100", home: "pve1", tool: "qm", ha: undefined }, this.config, this.storages);
    return (await obstacleOf(() => replicatedGuest(guest, { ...this, room: ROOMY }, "pve2")))?.fix;
  }

  follow(advice: string): void {
    let node = "pve1";
    for (const part of advice.replace(/ \(.*?\)/g, "").split(/; | && /)) {
      node = /on (pve\d): /.exec(part)?.[1] ?? node;
      this.run(node, part.replace(/.*on pve\d: /, "").split(" "));
      // Proxmox uses a storage as soon as it is configured, and no dataset may be two storages of one node.
      expect(this.datasets).toEqual(expect.arrayContaining(this.configured()));
      expect(this.configured()).toEqual([...new Set(this.configured())]);
    }
  }

  private run(node: string, [program, verb, id = "", ...args]: string[]): void {
    const command = `${program} ${verb}`;
    const withOptions = (section: Section) =>
      args.reduce(
        (one, arg, at) => (at % 2 === args.length % 2 ? withSetting(one, arg.slice(2), args[at + 1]) : one),
        section,
      );
    const [pool, last] = [`${node} ${id}`, `${node} ${args.at(-1)}`];
    if (command === "pvesm remove") this.storages = this.storages.filter((one) => one.id !== id);
    else if (command === "pvesm add")
      this.storages.push(withOptions({ type: id, id: args[0] ?? "", settings: [] }));
    else if (command === "pvesm set")
      this.storages = this.storages.map((one) => (one.id === id ? withOptions(one) : one));
    else if (command === "zpool export")
      expect([`${node} rpool`, ...this.configured().map(poolOf)]).not.toContain(pool);
    else if (command === "zpool import")
      this.datasets = this.datasets.map((name) => name.replace(pool, last));
    else if (program === "zfs") {
      expect(this.datasets).toContain(poolOf(last));
      this.datasets.push(last);
    } else if (command === "qm delsnapshot") this.config = withoutSnapshots(this.config, args);
    else if (command === "qm disk")
      this.config = this.config.replace(new RegExp(`(?<=${args[1]}: )[^:]+`), args[2] ?? "");
    else throw new Error(`${command} is not simulated`);
  }
}

test.each([
  ["one pool name", zfs("a", "tank/a", "pve1") + zfs("b", "tank", "pve2"), disk("a"), /^on pve2: zfs create/],
  [
    "one dataset under two names",
    zfs("a", "tank", "pve1") + zfs("b", "tank", "pve2"),
    disk("a"),
    /tank\/replicated/,
  ],
  [
    "ZFS roots and tank",
    root("pve1,pve2") + zfs("tank", "tank", "pve1"),
    disk("tank"),
    /^on pve1: qm disk move/,
  ],
  [
    "a ZFS root, and tank",
    root("pve1") + thin("pve2") + zfs("tank", "tank", "pve2"),
    disk("local-zfs"),
    /import tank rpool/,
  ],
  [
    "tank, and a ZFS root",
    root("pve2") + zfs("tank", "tank", "pve1"),
    disk("tank"),
    /on pve1: .*import tank rpool/,
  ],
  [
    "two data pools",
    zfs("fast", "fast", "pve1") + zfs("tank", "tank", "pve2"),
    disk("fast"),
    /permissions.*tank --disable 1 && zpool export tank && zpool import tank fast && .* && pvesm remove tank && pvesm add/,
  ],
  [
    "tank on one of two default hosts",
    thin("pve1,pve2") + zfs("tank", "tank", "pve1"),
    disk("tank"),
    /scsi0 local-lvm/,
  ],
  [
    "a directory with a snapshot",
    `dir: local\n\n${thin("pve1,pve2")}`,
    `${disk("local")}\n[old]\n${disk("local")}`,
    /for good.*: qm disk move 100 scsi0 local-lvm && qm delsnapshot 100 old \(.*unused/,
  ],
  [
    "two disks with one snapshot",
    zfs("a", "tank", "pve1") + zfs("b", "tank", "pve2"),
    `${disk("a")}${disk("a", 1)}\n[old]\n${disk("a")}${disk("a", 1)}`,
    /for good[^;]* && qm disk move 100 scsi0 replicated && qm disk move 100 scsi1 replicated && qm delsnapshot 100 old \(/,
  ],
  [
    "a thin pool for containers",
    `${thin("pve1")}lvmthin: ct\n\tcontent rootdir\n\tnodes pve2\n`,
    disk("local-lvm"),
    /pvesm set ct/,
  ],
])("the advice for %s makes the guest replicable", async (_, storages, config, expected) => {
  const hosts = new Hosts(storages, config);
  const advice = (await hosts.advice()) ?? "";
  expect(advice).toMatch(expected);
  hosts.follow(advice);
  expect(await hosts.advice()).toBeUndefined();
});

test("a default host with guests is never to be converted", async () => {
  const hosts = new Hosts(root("pve1") + thin("pve2"), disk("local-zfs"));
  expect(await hosts.advice()).toContain("ZFS can take its place");
  hosts.homes.set("200", "pve2");
  expect(await hosts.advice()).toStartWith("back up");
  expect(await new Hosts(root("pve2") + thin("pve1"), disk("local-lvm")).advice()).toStartWith("back up");
});

test("setup keeps a stage open for a guest whose pool has another name on the other node", () =>
  simulate({ nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } }, async (sim) => {
    await sim.addGuest("100");
    sim.node("pve1").write("/etc/pve/storage.cfg", root("pve1") + zfs("tank", "tank", "pve2"));
    expect(
      await runSetup(sim, { skip: STAGES.map(({ id }) => id).filter((id) => id !== "backups") }),
    ).toMatchObject({ backups: "waiting" });
    expect(sim.output.join(" ").replace(/\s+/g, " ")).toMatch(
      /To replicate guest 100 instead: .*import tank rpool/,
    );
  }));
