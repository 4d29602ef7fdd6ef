/** Another node fails before the directories have settled after the first outage. */

import { expect } from "bun:test";
import { ALBUM, type Owner, onBoth, onThin, PHOTOS } from "./owner.ts";

const AWAY = { ...ALBUM, "2026/away.jpg": "away" };

/** Both guests have failed over, one has added a photo, and home is back. Returns the path of their clone. */
async function afterOutage(owner: Owner): Promise<string> {
  await owner.withPhotos(["100", "101"]);
  for (const id of ["100", "101"]) owner.sim.write(id);
  await owner.failOver();
  owner.writeIn("101", { "2026/away.jpg": "away" });
  await owner.bootHome();
  return owner.placeOf("100").path;
}

onBoth("a failover right after --undo gets a fresh clone, and the discarded one is kept", async (owner) => {
  const discarded = await afterOutage(owner);
  await owner.type("failback --undo");
  await owner.failOver("100");
  owner.writeIn("100", { "2026/again.jpg": "again" });
  await owner.type("failover pve1 101");
  const expected = { ...ALBUM, "2026/again.jpg": "again" };
  expect([owner.seenBy("100"), owner.seenBy("101")]).toEqual([expected, expected]);

  await owner.bootHome();
  await owner.type("failback");
  await owner.later();
  expect([owner.files(), owner.versions(PHOTOS, "live-").map(({ files }) => files)]).toEqual([
    expected,
    [AWAY],
  ]);
  expect(await owner.type("doctor")).toContain(`tailmox replicate --remove ${discarded}`);
});

onThin("--from does not lead back into a discarded clone either", async (owner) => {
  await owner.withPhotos();
  await owner.type("config set restore-points keep-hourly=24");
  await owner.later();
  await owner.later();
  await owner.later(3);
  owner.sim.write("100");
  await owner.failOver();
  owner.writeIn("100", { "2026/away.jpg": "away" });
  await owner.bootHome();
  await owner.type("failback --undo");
  await owner.later();
  expect(await owner.failOver("--all --from 17:00")).not.toContain("ERROR");
  expect(owner.seenBy("100")).toEqual(ALBUM);
});
