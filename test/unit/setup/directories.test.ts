import { expect, test } from "bun:test";
import { STAGES } from "../../../src/setup/setup.ts";
import { REPLICATE_DIRECTORIES } from "../../../src/state/settings/keys.ts";
import { readSettings } from "../../../src/state/settings/settings.ts";
import { typeCommand } from "../../released/command-line.ts";
import { setOption } from "../../sim/programs/guests.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { statusOn } from "../health/figures/stories.ts";
import { owner, runSetup } from "./simulated.ts";

const PAIR: Layout = { nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } };
const THREE: Layout = { nodes: 3, namedSites: { home: ["pve1"], parents: ["pve2"], office: ["pve3"] } };
const PHOTOS = "/srv/photos,mp=/photos,replicate=0";
const skip = STAGES.map(({ id }) => id).filter(
  (id) => !["replication", "backups", "directories"].includes(id),
);

const isOn = async (sim: Simulator) =>
  (await sim.run("pve1", ({ here }) => readSettings(here))).get(REPLICATE_DIRECTORIES);
const guestOf = async (sim: Simulator) => (await statusOn(sim, "pve2")).figures?.guests?.[0];

async function addPhotos(sim: Simulator, replicas: string[] = []): Promise<void> {
  sim.node("pve1").write("/srv/photos/one.jpg", "a picture");
  await sim.addGuest("100", { kind: "ct", bytes: 2e9, replicas, config: `mp0: ${PHOTOS}\n` });
}

test.each([PAIR, { ...PAIR, storage: "thin" } as const, THREE])(
  "one consent protects a bind mount, and nothing warns of it: %j",
  (layout) =>
    simulate(layout, async (sim) => {
      await addPhotos(sim);
      const guide = owner(sim);
      await runSetup(sim, { guide, skip });
      expect(guide.asked.filter((one) => one.includes("Continue"))).toHaveLength(1);
      expect(sim.output.join("\n")).toMatch(/other directories to another site.*\n.*\/srv\/photos/);
      expect(sim.output.filter((line) => /will lack|needs a backup/.test(line))).toEqual([]);
      await sim.wait(1_200_000);
      await sim.applySettings();
      await sim.wait(600_000);
      expect(await runSetup(sim, { skip })).toMatchObject({ replication: "done", directories: "done" });
      expect(await guestOf(sim)).toMatchObject({ state: "protected", leftOut: [] });
    }),
);

test("an owner who deselects the stage is warned, and told the command", () =>
  simulate(PAIR, async (sim) => {
    await addPhotos(sim);
    await runSetup(sim, { guide: owner(sim, [/Which stages/, "-directories"]), skip });
    expect(await isOn(sim)).toBeUndefined();
    expect(sim.output.join("\n")).toMatch(
      /will lack \/srv\/photos.*\n +Fix: .*tailmox replicate \/srv\/photos/,
    );
    await sim.wait(1_200_000);
    expect(await guestOf(sim)).toMatchObject({
      state: "partial",
      fixes: [expect.stringContaining("tailmox replicate /srv/photos")],
    });
  }));

test.each([
  ["-directories", true],
  ["-replication", undefined],
])("without a directory the stage is not listed, and follows replication: %s", (answer, expected) =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100");
    await runSetup(sim, { guide: owner(sim, [/Which stages/, answer]), skip });
    expect(await isOn(sim)).toBe(expected);
  }),
);

test.each<[string, Layout, string[], string]>([
  ["in a script that skips replication", PAIR, ["replication"], "off"],
  ["at one site", { nodes: 2, namedSites: { home: ["pve1", "pve2"] } }, [], "not needed"],
])("the mirrors stay off %s", (_, layout, more, directories) =>
  simulate(layout, async (sim) => {
    await addPhotos(sim);
    expect(await runSetup(sim, { skip: [...skip, ...more] })).toMatchObject({ directories });
    expect(await isOn(sim)).toBeUndefined();
  }),
);

test("a later bind mount raises no alert while it waits for its first mirror", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { kind: "ct" });
    await runSetup(sim, { skip });
    await sim.wait(1_200_000);
    await typeCommand(sim, "pve1", "config set heartbeat-covers protection --yes");
    sim.node("pve1").write("/srv/photos/one.jpg", "a picture");
    setOption(sim.node("pve1"), "100", "mp0", PHOTOS);
    expect(await guestOf(sim)).toMatchObject({ state: "first-sync", label: "first mirror", level: "advice" });
    await sim.applySettings();
    await sim.wait(1_200_000);
    expect(JSON.stringify(await statusOn(sim, "pve1"))).not.toMatch(/lacks|incomplete/);
    expect(await guestOf(sim)).toMatchObject({ state: "protected" });
  }));
