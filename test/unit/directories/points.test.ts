/** The versions of a directory as restore points. */

import { expect } from "bun:test";
import { ALBUM, onBoth, onThin, PHOTOS } from "./owner.ts";

const folderIn = (screen: string) => /are on pve2, in: (\S+)/.exec(screen)?.[1];

onBoth("a deleted photo comes back from a point of its directory", async (owner) => {
  await owner.withPhotos();
  await owner.later(3);
  owner.writeIn("100", { "2025/snow.jpg": null });
  await owner.later();
  const [first] = owner.versions();
  for (const subject of ["100", PHOTOS, `${PHOTOS}/`])
    expect(await owner.type(`restore ${subject} --list`, "pve1")).toContain(first?.name ?? "?");

  for (const point of [first?.name, "2 hours ago"]) {
    const folder = folderIn(await owner.type(`restore ${PHOTOS} ${point} --mount`, "pve1"));
    expect(owner.files(folder, owner.away)).toEqual(ALBUM);
  }
  expect(await owner.type(`restore ${PHOTOS} 2020-01-01 --mount`)).toContain("E_NO_POINT");

  // The retention spares what the owner is looking at.
  for (const name of ["a", "b", "c"]) {
    owner.writeIn("100", { [name]: name });
    await owner.later();
  }
  expect(owner.versions(PHOTOS, "view-")).toMatchObject([{ files: ALBUM }]);
  await owner.type(`restore ${PHOTOS} --unmount`);
  await owner.settle();
  expect([owner.versions(PHOTOS, "view-"), owner.versions().length, owner.away.trees.mounts.size]).toEqual([
    [],
    2,
    0,
  ]);
});

onBoth("a point of a guest is mounted with its directory of that time", async (owner) => {
  await owner.withPhotos();
  await owner.later();
  const folder = folderIn(await owner.type("restore 100 replica --mount"));
  expect(owner.files(folder, owner.away)).toEqual(ALBUM);
  await owner.type("restore 100 --unmount");
  expect(owner.versions(PHOTOS, "view-")).toEqual([]);
});

onThin("the points of a directory stay readable while home is down", async (owner) => {
  await owner.withPhotos();
  await owner.failOver();
  expect(await owner.type("restore 100 --list")).toContain(
    `The directory ${PHOTOS} of pve1 has these points`,
  );
  expect(owner.files(folderIn(await owner.type(`restore ${PHOTOS} --mount`)), owner.away)).toEqual(ALBUM);
});

onThin("over three weeks, the setting restore-points says which versions stay", async (owner) => {
  await owner.withPhotos();
  await owner.type("config set restore-points keep-daily=3,keep-weekly=2");
  for (let day = 1; day <= 21; day++) {
    owner.writeIn("100", { [`day-${day}.jpg`]: "photo" });
    await owner.later(24);
  }
  await owner.settle();
  const days = owner.versions().map(({ files }) => Object.keys(files).length - 3);
  expect(days).toEqual([6, 13, 19, 20, 21]);
});
