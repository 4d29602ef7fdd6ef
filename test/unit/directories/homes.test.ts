/** The homes of test/homes/ go through `setup` with nothing but Enter, and are lost two nights later. */

import { expect, test } from "bun:test";
import { disksOf } from "../../../src/pve/guests/config.ts";
import { directoriesOf } from "../../sim/guest-directories.ts";
import { HOME_NAMES, type HomeGuest, readHome } from "../../sim/homes.ts";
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
  for (const path of new Set(paths)) owner.put(path, { file: path }, bytesFor(path));
}

interface Result {
  readonly guests: number;
  /** What `status` says about each guest that stays off. */
  readonly off?: Readonly<Record<string, string>>;
  /** The data that does not fit, as `replicate` names it, by the guests that start without it. All others start whole. */
  readonly lacking?: Readonly<Record<string, readonly string[]>>;
}

const each = (ids: readonly number[], name: string) => Object.fromEntries(ids.map((id) => [id, [name]]));

/** Of the 46 guests, 45 start, and 28 of those are whole. */
const RESULTS: Readonly<Record<string, Result>> = {
  "mapped-users": {
    guests: 5,
    lacking: {
      ...each([101, 102], "/mnt/bulk/files (8.1 TB)"),
      103: ["/mnt/bulk/files/films (4 TB)"],
      104: ["/mnt/bulk/files/incoming (4 TB)"],
    },
  },
  "media-on-a-second-disk": {
    guests: 8,
    lacking: {
      102: ["/mnt/outer/films (4 TB)", "/mnt/spinner/incoming (4 TB)"],
      ...each([105, 106], "/mnt/outer/films (4 TB)"),
    },
  },
  // Its containers allow FUSE, but mount nothing with it. With any of these volumes, there would be no room to restore them all.
  "nas-in-a-guest": {
    guests: 13,
    off: { 100: "a router fails over only if you name it" },
    lacking: { ...each([105, 108], "/srv/extra (54 GB)"), 106: ["/srv/extra (107 GB)"] },
  },
  "no-thin-pool": { guests: 4, lacking: each([101, 102, 103], "/mnt/bulk/films (4 TB)") },
  "one-big-data-pool": { guests: 5, lacking: each([100, 101, 102, 103], "/srv/files (11 TB)") },
  "one-folder-for-many": { guests: 11 },
};

/** Call this at home. The function that it returns names the directories and disks that the guest then lacks on pve2. */
function rememberData(owner: Owner, { id, config, data }: HomeGuest): () => string[] {
  const directories = dataOf(owner, id).map(([inside, path]) => ({ inside, path, files: owner.files(path) }));
  const disks = disksOf(config)
    .map(({ slot, options }) => ({ name: options.get("mp") ?? slot, write: data.get(slot) }))
    .filter(({ name }) => !directories.some(({ inside }) => inside === name));
  return () => {
    const writes = owner.away.running.get(id)?.flatMap((disk) => disk.data) ?? [];
    return [
      ...directories.flatMap(({ inside, path, files }) =>
        Bun.deepEquals(owner.seenBy(id, inside), files) ? [] : path,
      ),
      ...disks.flatMap(({ name, write }) => (write === undefined || writes.includes(write) ? [] : name)),
    ];
  };
}

test.each(HOME_NAMES)(
  "%s: every guest whose data fits starts whole, and the others say what is missing",
  (name) => {
    const play = async (story: Story) => {
      const { sim, guests } = story;
      const { guests: count = 0, off = {}, lacking = {} } = RESULTS[name] ?? {};
      const owner = new Owner(sim);
      await passNight(sim);
      await passNight(sim);
      const [status, list] = [await owner.type("status"), await owner.type("replicate")];
      const checks = guests.map((guest) => [guest.id, rememberData(owner, guest)] as const);

      const { started } = await loseHome(story);
      expect(guests).toHaveLength(count);
      expect(guests.flatMap(({ id }) => (started.includes(id) ? [] : id))).toEqual(Object.keys(off));
      for (const [id, why] of Object.entries(off)) expect(status).toContain(`${id}: ${why}`);
      for (const [id, findLacking] of checks.filter(([one]) => started.includes(one))) {
        const names = lacking[id] ?? [];
        expect([id, findLacking()]).toEqual([id, names.map((one) => one.replace(/ \(.*/, ""))]);
        const isIncomplete = new RegExp(` ${id} \\S+ pve1 INCOMPLETE`).test(status);
        expect([id, isIncomplete]).toEqual([id, names.length > 0]);
        const row = list.split(/ (?=\d{3} \S+ pve1 )/).find((one) => one.startsWith(`${id} `));
        if (names.length > 0) expect(row).toContain(`without ${names.join(" and ")}`);
      }
    };
    return afterSetup(readHome(name), play, undefined, false, fillDirectories);
  },
);
