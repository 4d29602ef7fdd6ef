/** A pass and a failback are killed, or lose a node's power, at their changes. */

import { expect, test } from "bun:test";
import { MIRRORS_UNIT } from "../../../src/state/records/mirrors.ts";
import { SET_ASIDE } from "../../../src/storage-tools/rsync/directories.ts";
import { stopUnit } from "../../sim/programs/systemd.ts";
import { simulate } from "../../sim/simulator.ts";
import type { Process } from "../../sim/world.ts";
import { ALBUM, layoutOf, Owner, PHOTOS, type Storage } from "./owner.ts";

type Blow = "kill" | "pve1" | "pve2";
/** Arms the blow for the changes of the processes that `isMeant`. Its result says whether the blow has come. */
type Arm = (isMeant: (process: Process) => boolean) => () => boolean;

/** Plays the story once for each change with TAILMOX_FAULTS set, and otherwise for three of them. */
async function atChanges(storage: Storage, blow: Blow, story: (owner: Owner, arm: Arm) => Promise<void>) {
  const play = (at: number) =>
    simulate(layoutOf(storage), async (sim) => {
      let [count, last] = [0, ""];
      const arm: Arm = (isMeant) => {
        const index = sim.onChange.push((line, node, process) => {
          if (!isMeant(process) || ++count !== at) return;
          last = line;
          if (blow !== "kill") sim.node(blow).crash();
          else if (node.units.get(MIRRORS_UNIT)?.process === process) stopUnit(node, MIRRORS_UNIT);
          else process.isAlive = false;
        });
        return () => sim.onChange.splice(index - 1, 1).length > 0 && count >= at;
      };
      await story(new Owner(sim), arm).catch((cause: unknown) => {
        throw new Error(`at change ${at}, ${last.slice(0, 150)}:\n${cause}`, { cause });
      });
      return count;
    });
  const changes = await play(Infinity);
  const step = process.env.TAILMOX_FAULTS ? 1 : Math.ceil(changes / 3);
  const failures: string[] = [];
  for (let at = Math.ceil(step / 2); at <= changes; at += step)
    await play(at).catch((error: unknown) => failures.push(String(error)));
  expect(failures.join("\n\n")).toBe("");
}

async function recover(owner: Owner): Promise<void> {
  await owner.sim.wait(60_000);
  for (const { name, isOn } of owner.sim.nodes) if (!isOn) await owner.sim.boot(name);
  await owner.sim.wait(180_000);
}

const CASES = (["thin", "zfs"] as const).flatMap((storage) =>
  (["kill", "pve1", "pve2"] as const).map((blow) => [storage, blow] as const),
);

test.each(CASES)(
  "%s, %s: an interrupted pass spoils no version, and the next one completes",
  (storage, blow) =>
    atChanges(storage, blow, async (owner, arm) => {
      owner.put(PHOTOS, ALBUM);
      await owner.addContainer("100", PHOTOS);
      const disarm = arm((process) => owner.home.units.get(MIRRORS_UNIT)?.process === process);
      const states = [ALBUM];
      await owner.switchOn();
      owner.put(PHOTOS, { "2026/new.jpg": "new", "2026/cake.jpg": "edited" });
      owner.home.trees.edit(PHOTOS, (editor, root) => editor.move(`${root}/2025`, `${root}/old`));
      states.push(owner.files());
      if (owner.sim.nodes.every(({ isOn }) => isOn)) await owner.later();
      disarm();
      await recover(owner);
      await owner.later();
      for (const { files } of owner.versions()) expect(states).toContainEqual(files);
      expect([owner.mirrored(), owner.record()?.obstacle]).toEqual([owner.files(), undefined]);
    }),
);

test.each(CASES)(
  "%s, %s: an interrupted failback loses no file, and leaves no guest off after the next one",
  (storage, blow) =>
    atChanges(storage, blow, async (owner, arm) => {
      const { sim } = owner;
      await owner.withPhotos(["100", "101"]);
      owner.put(PHOTOS, { "2026/unsent.jpg": "unsent", "2026/cake.jpg": "edited at home" });
      await owner.failOver();
      owner.writeIn("101", { "2026/away.jpg": "away", "2025/snow.jpg": null });
      await owner.bootHome();
      const expected = owner.seenBy("100");
      const others = new Set(sim.nodes.flatMap(({ processes }) => [...processes]));
      const disarm = arm((process) => process === [...owner.away.processes].find((one) => !others.has(one)));
      const first = await owner.type("failback");
      disarm();
      await recover(owner);

      // Whichever guests run now go on working, each in a folder of its own.
      for (const [id, folder] of [
        ["100", "2025"],
        ["101", "2026"],
      ] as const) {
        if (sim.runningOn(id).length === 0) continue;
        owner.writeIn(id, { [`${folder}/since.jpg`]: id });
        expected[`${folder}/since.jpg`] = id;
      }
      const screens = first + (await owner.type("failback"));
      expect([sim.runningOn("100"), sim.runningOn("101")], screens).toEqual([["pve1"], ["pve1"]]);
      const { aside = [], inPlace = [] } = Object.groupBy(Object.entries(owner.seenBy("101")), ([path]) =>
        path.startsWith(SET_ASIDE) ? "aside" : "inPlace",
      );
      expect(Object.fromEntries(inPlace)).toEqual(expected);
      expect(aside.map(([, content]) => content)).toEqual(
        expect.arrayContaining(["unsent", "edited at home"]),
      );
      expect(screens).toMatch(/set aside in/);
      expect(owner.placeOf("100").path).toBe(PHOTOS);
    }),
);
