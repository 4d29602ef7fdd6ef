/** The homes of test/homes/ go through `setup` with nothing but Enter, are lost, and return. */

import { expect, test } from "bun:test";
import { HOME_NAMES, readHome } from "../../sim/homes.ts";
import { parsedOn } from "../../sim/programs/guest-tasks.ts";
import { failback } from "../failover/failback/simulated.ts";
import { afterSetup, loseHome, passNight, returnHome } from "./home-story.ts";

/** The guests whose system disk is on LVM-thin, without the router and the templates. */
const EXPECTED: Readonly<Record<string, readonly string[]>> = {
  "mapped-users": ["100", "101", "102", "103", "104"],
  "media-on-a-second-disk": ["100", "101", "102", "103", "104"],
  "nas-in-a-guest": ["101", "102", "103"],
  "no-thin-pool": [],
  "one-big-data-pool": ["100", "101", "102", "103", "104"],
  "one-folder-for-many": ["100", "101", "102", "103", "104", "105", "106", "107", "108", "109", "110"],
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

// test/unit/directories/homes.test.ts has the result after nothing but Enter.
test.each(HOME_NAMES)(
  "%s: after every offer has been accepted, all guests but the router start there",
  (name) =>
    afterSetup(
      readHome(name),
      async (story) => {
        await passNight(story.sim);
        await passNight(story.sim);
        const { started } = await loseHome(story);
        expect(story.guests.filter(({ id, isRouter }) => !isRouter && !started.includes(id))).toEqual([]);
      },
      undefined,
      true,
    ),
);
