import { expect, spyOn, test } from "bun:test";
import { SETUP_CHOICES } from "../../../scripts/setup-choices.ts";
import * as notify from "../../../src/monitor/notify.ts";
import { SWITCHES } from "../../../src/settings/switches.ts";
import { readSettings } from "../../../src/state/settings/settings.ts";
import { DEFAULT_STORAGES, EMPTY_HOST, loadHome } from "../../sim/homes.ts";
import { simulate } from "../../sim/simulator.ts";
import { newOwner, prepareSetup, typeSetup } from "./typed.ts";

const LAYOUT = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;

/** The second guest cannot have a replica. */
const HOME = {
  storages: DEFAULT_STORAGES.replace(/(?<=content )(?=.*iso)/, "images,"),
  guests: {
    100: "onboot: 1\nscsi0: local-lvm:vm-100-disk-0,size=8G\n",
    101: "onboot: 1\nscsi0: local:101/vm-101-disk-0.qcow2,size=8G\n",
  },
};

/** The owner enters the two URLs, and presses Enter for everything else. */
function settingsAfterSetup(skip: readonly string[]): Promise<(readonly [string, string])[]> {
  return simulate(LAYOUT, async (sim) => {
    const channel = { name: "test", send: async () => undefined };
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue(channel);
    using _webhook = spyOn(notify, "webhook").mockReturnValue(channel);
    using _call = spyOn(notify, "call").mockResolvedValue("OK");
    prepareSetup(sim, { showsLans: true });
    await loadHome(sim, HOME);
    await loadHome(sim, EMPTY_HOST, "pve2");
    const { guide } = newOwner(sim, [/(?:Webhook|Heartbeat) URL/, "https://example.com/topic"]);
    await typeSetup(sim, sim.node("pve1"), guide, {});
    await typeSetup(sim, sim.node("pve2"), guide, { join: "pve1", skip });
    return sim.run("pve1", async (cluster) => {
      const all = new Map((await readSettings(cluster.here)).texts);
      for (const { key, read } of SWITCHES) {
        const value = await read(cluster);
        if (value !== undefined) all.set(key, value);
      }
      return [...all].map(([key, value]) => [key.replace(/\.pve\d$/, ".NODE"), value] as const);
    });
  });
}

test("the table of settings shows everything that setup chooses, and nothing else", async () => {
  const stored = [...(await settingsAfterSetup([])), ...(await settingsAfterSetup(["traffic-shaping"]))];
  // These come from the option --web, with which the test keeps certificates out.
  const chosen = stored.filter(([key]) => !/^web(?:\.NODE)?$/.test(key));
  const declared = Object.entries(SETUP_CHOICES).map(([key, { value }]) => [
    key,
    value ?? expect.any(String),
  ]);
  expect(Object.fromEntries(chosen)).toEqual(Object.fromEntries(declared));
});
