/** A pair with LVM-thin at home and ZFS away goes from `setup` through a failover to the failback. */

import { expect, test } from "bun:test";
import { parseState } from "../../../../src/host/state-file.ts";
import { TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { DEFAULT_STORAGES, type Home } from "../../../sim/homes.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { afterSetup, loseHome, passNight, returnHome } from "../../setup/home-story.ts";
import { configOf } from "../backed-up.ts";
import { failback } from "../failback/simulated.ts";

const HOME: Home = {
  storages: DEFAULT_STORAGES,
  sizes: { local: [94, 10], "local-lvm": [350] },
  guests: {
    100: "hostname: dns\nmemory: 512\nonboot: 1\nrootfs: local-lvm:vm-100-disk-0,size=8G\n",
    101: "name: house\nmemory: 512\nonboot: 1\nscsi0: local-lvm:vm-101-disk-0,size=16G\n",
  },
};
const ONLY_ZFS: Home = {
  storages: DEFAULT_STORAGES.replace(
    /lvmthin:.*/s,
    "zfspool: local-zfs\n\tpool rpool/data\n\tsparse\n\tcontent images,rootdir\n",
  ),
  sizes: { local: [400, 4], "local-zfs": [400] },
};
const IDS = ["100", "101"];

async function statusOf(sim: Simulator) {
  // The copies have ended since the last run of the timer.
  await sim.applySettings();
  const { sites, cluster } = await sim.run("pve1", (one) => readStatus(one, 1_600));
  return {
    fates: sites?.known[0]?.ifLost.guests?.map(({ verdict, time }) => [
      verdict,
      sim.seconds - (time ?? 0) < 7_200,
    ]),
    findings: cluster?.findings.map(({ id }) => id).filter((id) => /backup|guest|test|point/.test(id)),
  };
}

test("the copies are reported and tested, and the guests return to LVM-thin with what they wrote on ZFS", () =>
  afterSetup(
    HOME,
    async (story) => {
      const { sim } = story;
      // One of these nights is that of the weekly test.
      for (let night = 0; night < 8; night++) await passNight(sim);
      expect(await statusOf(sim)).toEqual({ fates: IDS.map(() => ["starts", true]), findings: [] });
      expect(parseState(TESTS_STATE, sim.node("pve1").read(TESTS_STATE.path))?.testResults).toMatchObject(
        IDS.map((guest) => ({ guest, outcome: "passed" })),
      );

      expect((await loseHome(story)).started).toEqual(IDS);
      const written = IDS.map((id) => sim.write(id)[0]);
      await returnHome(story);
      expect((await sim.run("pve2", failback())).left).toEqual([]);
      expect(IDS.map((id) => sim.node("pve1").running.get(id)?.[0]?.data.at(-1))).toEqual(written);
      for (const id of IDS) expect(configOf(sim, id).text).toContain(`local-lvm:vm-${id}-disk-`);

      await sim.applySettings();
      await passNight(sim);
      expect(await statusOf(sim)).toEqual({ fates: IDS.map(() => ["starts", true]), findings: [] });
    },
    ONLY_ZFS,
  ));
