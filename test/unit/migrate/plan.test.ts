import { expect } from "bun:test";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import type { GuestSpec, Simulator } from "../../sim/simulator.ts";
import { editConfig, failoverFrom, migrate, scenario, stateOf } from "./simulated.ts";

const add = (line: string) => (sim: Simulator) => editConfig(sim, (text) => `${text}${line}\n`);
const append = (path: string, text: string) => (sim: Simulator) =>
  sim.node("pve3").write(path, `${sim.node("pve3").read(path) ?? ""}${text}`);
const SAVED = { node: "pve3", dataset: "rpool/data/kept-100", origin: "4711", bytes: 1 };

const REFUSALS: readonly (readonly [string, (sim: Simulator) => void, GuestSpec?])[] = [
  ["it is locked (backup)", add("lock: backup")],
  ["pve2 has no bridge vmbr9", add("net0: virtio,bridge=vmbr9")],
  ["hostpci0 is a local device of pve1", add("hostpci0: 01:00")],
  ["of memory, but pve2 has only", add("memory: 99999")],
  ["local-zfs:vm-101-disk-1 belongs to guest 101", add("scsi1: local-zfs:vm-101-disk-1")],
  ["the ISO image in ide2 is on local storage of pve1", add("ide2: local:iso/debian.iso,media=cdrom")],
  ["HA cannot migrate a linked clone", add("scsi0: local-zfs:base-9-disk-0/vm-100-disk-0"), { ha: true }],
  [
    "replication job 100-0 is disabled",
    (sim) => sim.node("pve3").write(JOBS, "local: 100-0\n\ttarget pve2\n\tdisable\n"),
  ],
  ["its unreplicated changes on pve2 have not been saved yet", append(FAILOVERS_FILE, failoverFrom("pve2"))],
  [
    "its unreplicated changes on pve3 have not been saved yet",
    append(FAILOVERS_FILE, failoverFrom("pve3", { stage: "saving" })),
  ],
  [
    "depend on a snapshot that pve2 does not have",
    append(FAILOVERS_FILE, failoverFrom("pve3", { stage: "kept", kept: [SAVED] })),
  ],
];

for (const [reason, arrange, spec = {}] of REFUSALS) {
  scenario(`a migration is refused before any change: ${reason}`, spec, async (sim) => {
    arrange(sim);
    const error = await migrate(sim).catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: "E_MOVE", likely: expect.stringContaining(reason) });
    expect([sim.logged(/./), await migrate(sim, { guests: "all" })]).toEqual([[], []]);
  });
}

scenario(
  "a guest does not return to the node that it has just left before its job is reversed",
  { running: false },
  async (sim) => {
    moveConfig(sim.node("pve3"), "100", "pve2");
    expect(await migrate(sim, { target: "pve1" }).catch((error: unknown) => error)).toMatchObject({
      likely: expect.stringContaining("has not been reversed yet"),
    });
  },
);

scenario("a lack of memory can be accepted", { config: "memory: 99999\n" }, async (sim) => {
  await migrate(sim, { overcommit: true });
  expect(stateOf(sim)).toBe("running on pve2");
});

scenario(
  "with --all, a guest gets only the memory that the earlier ones have left",
  { config: "memory: 5000\n" },
  async (sim) => {
    await sim.addGuest("101", { replicas: ["pve2"], config: "memory: 5000\n" });
    await migrate(sim, { guests: "all" });
    expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve2"], ["pve1"]]);
  },
);
