import { expect, test } from "bun:test";
import { simulate } from "../../../sim/simulator.ts";
import { jobsIn, PAIR } from "../../storage/thin/service/simulated.ts";
import { auto, editGuest, settle } from "./simulated.ts";

const FUSE = "features: fuse=1\n";
const TWO = ["local-lvm", "local-lvm"];

test("on LVM-thin, FUSE is no obstacle, and only a container with several replicated volumes is mentioned", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { kind: "ct", config: FUSE });
    await sim.addGuest("101", { kind: "ct", config: `${FUSE}mp5: /srv,mp=/srv,replicate=0\n` });
    await sim.addGuest("102", { kind: "ct", config: FUSE, disks: TWO });
    await sim.addGuest("103", { kind: "ct", config: FUSE, disks: TWO });
    editGuest(sim, "103", (text) => text.replace(/^mp\d+: .*/m, "$&,replicate=0"));
    await sim.run("pve1", auto());
    expect(await settle(sim)).toMatchObject([
      { id: "replica-not-frozen", what: expect.stringContaining("102") },
    ]);
    expect(await jobsIn(sim)).toHaveLength(4);
  }));

test("a FUSE container that gets a second volume keeps its job, and its owner is told what has changed", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { kind: "ct", config: FUSE, disks: TWO });
    editGuest(sim, "100", (text) => text.replace(/^mp\d+: .*/m, "$&,replicate=0"));
    await sim.run("pve1", auto());
    expect(await settle(sim)).toEqual([]);
    editGuest(sim, "100", (text) => text.replace(",replicate=0", ""));
    expect(await settle(sim)).toMatchObject([{ id: "replica-not-frozen", level: "advice" }]);
    expect(await jobsIn(sim)).toEqual(["100-thin0 pve1 pve2"]);
    editGuest(sim, "100", (text) => text.replace(FUSE, ""));
    expect(await settle(sim)).toEqual([]);
  }));
