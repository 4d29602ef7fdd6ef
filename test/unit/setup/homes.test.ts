/** The homes of test/homes/ go through `setup` with nothing but Enter, are lost, and return. */

import { expect, test } from "bun:test";
import { HOME_NAMES, readHome } from "../../sim/homes.ts";
import { parsedOn } from "../../sim/programs/guest-tasks.ts";
import { failback } from "../failover/failback/simulated.ts";
import { afterSetup, loseHome, passNight, returnHome, type Story } from "./home-story.ts";

/** The guests whose system disk is on LVM-thin, without the router and the templates. */
const EXPECTED: Readonly<Record<string, readonly string[]>> = {
  "mapped-users": ["100", "101", "102", "103", "104"],
  "media-on-a-second-disk": ["100", "101", "102", "103", "104"],
  "nas-in-a-guest": ["101", "102", "103"],
  "no-thin-pool": [],
  "one-big-data-pool": ["100", "101", "102", "103", "104"],
};

/** The settings that give a guest a disk, a mount, a device or its user IDs. tailmox may add `replicate=0` to them. */
const partsOf = (settings: ReadonlyMap<string, string>) =>
  Object.fromEntries(
    [...settings]
      .filter(([key]) => /^(?:rootfs$|lxc\.|(?:mp|scsi|virtio|efidisk|dev|hostpci|usb|unused)\d)/.test(key))
      .map(([key, value]) => [key, value.replace(",replicate=0", "")]),
  );

test.each(HOME_NAMES)(
  "%s: every guest on LVM-thin starts at the other site, and returns with all of its disks and mounts",
  (name) =>
    afterSetup(readHome(name), async (story) => {
      const { sim } = story;
      const guests = story.guests.filter(({ isOnThin, isRouter }) => isOnThin && !isRouter);
      const ids = guests.map(({ id }) => id);
      expect<unknown>(ids).toEqual(EXPECTED[name]);
      // `setup` may have moved a disk.
      const home = sim.node("pve1");
      const partsAtHome = (id: string) => partsOf(parsedOn(home, id).settings);
      const before = new Map(ids.map((id) => [id, partsAtHome(id)]));

      const { started, left } = await loseHome(story);
      expect(left.filter(({ guest }) => ids.includes(guest))).toEqual([]);
      expect(started).toEqual(expect.arrayContaining(ids));
      if (ids.length === 0) return;
      const written = new Map(ids.map((id) => [id, sim.write(id)]));

      await returnHome(story);
      await sim.run("pve2", failback());
      for (const { id, config, data } of guests) {
        expect([id, sim.runningOn(id)]).toEqual([id, ["pve1"]]);
        expect<unknown>(partsAtHome(id)).toEqual(before.get(id));
        expect(partsAtHome(id)).toContainAllKeys(Object.keys(partsOf(config.settings)));
        const onDisks = home.running.get(id)?.flatMap((disk) => disk.data);
        expect(onDisks).toEqual(expect.arrayContaining([...data.values(), ...(written.get(id) ?? [])]));
      }
    }),
);

/** After nothing but Enter, these stay off: the router, and the containers that a backup would have to shut down. */
const STAY_OFF: Readonly<Record<string, readonly string[]>> = {
  "nas-in-a-guest": ["100", "105", "106", "107", "108", "109", "111", "112"],
};

async function startedAfterTwoNights(name: string, acceptsAll: boolean) {
  const play = async (story: Story) => {
    await passNight(story.sim);
    await passNight(story.sim);
    const { started } = await loseHome(story);
    const off = story.guests.filter(({ id }) => !started.includes(id));
    return {
      count: started.length,
      off: off.map(({ id }) => id),
      routers: off.filter(({ isRouter }) => isRouter).length,
    };
  };
  return afterSetup(readHome(name), play, undefined, acceptsAll);
}

test("two nights after nothing but Enter, 27 of the 35 guests start at the other site", async () => {
  let count = 0;
  for (const name of HOME_NAMES) {
    const result = await startedAfterTwoNights(name, false);
    expect<unknown>([name, result.off]).toEqual([name, STAY_OFF[name] ?? []]);
    count += result.count;
  }
  expect(count).toBe(27);
}, 300_000);

test.each(HOME_NAMES)(
  "%s: after every offer has been accepted, all guests but the router start there",
  async (name) => {
    const { off, routers } = await startedAfterTwoNights(name, true);
    expect(off).toHaveLength(routers);
  },
);
