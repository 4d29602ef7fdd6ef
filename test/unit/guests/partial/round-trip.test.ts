import { expect } from "bun:test";
import { ADJUSTMENTS_FILE } from "../../../../src/state/records/adjustments.ts";
import { readHome } from "../../../sim/homes.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { loseHome, returnHome, type Story } from "../../setup/home-story.ts";
import { belongingsOf, expectNoAdviceToDelete, GUESTS, homeWith, it, skipping } from "./home.ts";

/** Loses the home with unreplicated writes, and brings it back. Returns what the guests had there. */
async function awayAndBack(story: Story) {
  const { sim, guests } = story;
  for (const { id } of guests) sim.write(id);
  const before = belongingsOf(story);
  expect((await loseHome(story)).started).toEqual(guests.map(({ id }) => id));
  for (const { id } of guests) sim.write(id);
  await returnHome(story);
  await sim.applySettings();
  expect(belongingsOf(story).volumes).toEqual(before.volumes);
  await expectNoAdviceToDelete(sim);
  return before;
}

function expectHome(story: Story, before: ReturnType<typeof belongingsOf>): void {
  const { sim, guests } = story;
  expect(guests.map(({ id }) => sim.runningOn(id).join())).toEqual(guests.map(() => "pve1"));
  expect(belongingsOf(story)).toEqual(before);
  expect(sim.node("pve1").read(ADJUSTMENTS_FILE)).toBeUndefined();
}

for (const [title, guests] of [
  ["as they are", GUESTS],
  ["with replicate=0", skipping(GUESTS)],
] as const)
  it(
    `guests ${title} start without what only home has, and get all of it back`,
    homeWith(guests),
    async (story) => {
      const before = await awayAndBack(story);
      expect((await story.sim.run("pve2", failback())).left).toEqual([]);
      expectHome(story, before);
    },
  );

it("--undo gives everything back too", homeWith(), async (story) => {
  const before = await awayAndBack(story);
  expect((await story.sim.run("pve2", failback({ undo: true }))).left).toEqual([]);
  expectHome(story, before);
});

for (const name of ["one-big-data-pool", "nas-in-a-guest"])
  it(`${name}: one failback returns every guest as it was`, readHome(name), async (all) => {
    const story = { ...all, guests: all.guests.filter(({ isOnThin, isRouter }) => isOnThin && !isRouter) };
    const before = await awayAndBack(story);
    expect((await story.sim.run("pve2", failback())).left).toEqual([]);
    expectHome(story, before);
  });

it(
  "a failover adds the ID ranges that no test has added",
  homeWith({ 106: `${GUESTS[106]}tags: tailmox-no-test\n` }),
  async (story) => {
    const away = story.sim.node("pve2");
    expect(away.read("/etc/subuid")).not.toContain("1200");
    expect((await loseHome(story)).started).toEqual(["106"]);
    expect(story.sim.output.join("\n")).toContain("tailmox adds root:1200:1 to /etc/subuid on pve2");
    expect(away.read("/etc/subuid")).toEndWith("\nroot:1200:1\n");
  },
);
