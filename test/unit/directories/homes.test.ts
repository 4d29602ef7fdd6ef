/** Homes of test/homes/ go through `setup` with nothing but Enter, and are lost a night later. */

import { expect, test } from "bun:test";
import { directoriesOf } from "../../sim/guest-directories.ts";
import { readHome } from "../../sim/homes.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { afterSetup, loseHome, passNight, type Story } from "../setup/home-story.ts";
import { Owner } from "./owner.ts";

/** The homes give no sizes for their directories. */
const bytesFor = (path: string) => (/films|movies|media|downloads|incoming/.test(path) ? 4e12 : 50e9);

const dataOf = (owner: Owner, id: string) =>
  [...directoriesOf(owner.home, id)].filter(
    ([, path]) => !/^\/(?:dev|proc|sys|run)\//.test(path) && owner.home.trees.treeAt(path),
  );

function fillDirectories(sim: Simulator): void {
  const owner = new Owner(sim);
  const paths = [...owner.home.db.guests.keys()].flatMap((id) => dataOf(owner, id).map(([, path]) => path));
  for (const path of new Set(paths))
    if (!path.includes("/subvol-")) owner.put(path, { file: path }, bytesFor(path));
}

/** The directories that do not fit, by the guests that start without them. All others start whole. */
const LACKING: Readonly<Record<string, Readonly<Record<string, readonly string[]>>>> = {
  "media-on-a-second-disk": {
    102: ["/mnt/outer/films", "/mnt/spinner/incoming"],
    105: ["/mnt/outer/films"],
    106: ["/mnt/outer/films"],
  },
  // Its guests also lack a disk of 10 TB, which is no directory.
  "one-big-data-pool": {},
};

test.each(Object.keys(LACKING))(
  "%s: every directory that fits comes along, and status names the others",
  (name) => {
    const play = async (story: Story) => {
      const owner = new Owner(story.sim);
      await passNight(story.sim);
      const status = await owner.type("status");
      const uses = story.guests.flatMap(({ id }) =>
        dataOf(owner, id).map(([inside, path]) => ({ id, inside, path, files: owner.files(path) })),
      );
      expect((await loseHome(story)).started).toHaveLength(story.guests.length);
      const lacking: Record<string, string[]> = {};
      for (const { id, inside, path, files } of uses)
        if (!Bun.deepEquals(owner.seenBy(id, inside), files)) lacking[id] = [...(lacking[id] ?? []), path];
      expect<unknown>([uses.length > 3, lacking]).toEqual([true, LACKING[name]]);
      for (const path of Object.values(lacking).flat()) expect(status).toContain(`${path} (4 TB)`);
    };
    return afterSetup(readHome(name), play, undefined, false, fillDirectories);
  },
  300_000,
);
