/** Every view says the same about the homes of test/homes/, and the plain failover does what they say. */

import { expect, test } from "bun:test";
import { HEARTBEAT_COVERS } from "../../../../src/state/settings/keys.ts";
import { writeSettings } from "../../../../src/state/settings/settings.ts";
import { HOME_NAMES, readHome } from "../../../sim/homes.ts";
import { Monitors } from "../../../sim/monitors.ts";
import { failover } from "../../failover/on-simulator.ts";
import { afterSetup, passNight } from "../../setup/home-story.ts";
import { chooseToLeaveOut, commonVerdict } from "./views.ts";

/** The guests that lack data at the other site after nothing but Enter. */
const INCOMPLETE: Readonly<Record<string, number>> = {
  "one-big-data-pool": 4,
};

test.each(HOME_NAMES)(
  "%s: all views agree before and after the owner's choice, and so does the failover",
  (name) =>
    afterSetup(readHome(name), async ({ sim }) => {
      await passNight(sim);
      await sim.wait(20 * 60_000);
      await sim.applySettings();
      await sim.run("pve1", ({ here }) => writeSettings(here, [[HEARTBEAT_COVERS, "protection"]]));
      const monitors = new Monitors(sim);
      const isHeartbeatStopped = async () => {
        for (const minutes of [0, 5, 30, 30]) {
          await sim.wait(minutes * 60_000);
          await monitors.round();
        }
        return monitors.messengerOn(sim.node("pve1")).stopsHeartbeat !== undefined;
      };

      const before = await commonVerdict(sim);
      const partial = Object.keys(before.states).filter((id) => before.states[id] === "partial");
      expect(partial.length).toBeGreaterThanOrEqual(INCOMPLETE[name] ?? 0);
      expect(before.advised).toEqual(expect.arrayContaining(partial));
      expect(before.text).not.toMatch(/without mp\d/);
      expect(await isHeartbeatStopped()).toBe(before.page.summary.level === "danger");
      expect(monitors.sent.filter(({ kind }) => kind === "alert").length).toBeLessThanOrEqual(1);

      await chooseToLeaveOut(sim, before.advised);
      const after = await commonVerdict(sim);
      expect(after.advised).toEqual([]);
      expect(after.safe).toEqual([...before.safe, ...partial].sort());
      expect(await isHeartbeatStopped()).toBe(after.page.summary.level === "danger");

      sim.devices.splice(0, Infinity, ...sim.devices.filter(({ site }) => site !== sim.node("pve1").site.id));
      await sim.crash("pve1");
      await sim.run("pve2", failover({ acceptRisks: ["alone", "second-start"] }));
      // A failover also tries the guests for which nothing can be promised.
      const started = [...sim.node("pve2").running.keys()].filter((id) => after.states[id] !== "unknown");
      expect(started.sort()).toEqual(after.safe);
      expect(after.page.outages.map(({ starting }) => starting)).toEqual([after.safe.length]);
    }),
);
