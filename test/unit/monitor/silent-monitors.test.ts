import { expect, test } from "bun:test";
import { watchSilentMonitors } from "../../../src/monitor/silent-monitors.ts";
import { parseSettings } from "../../../src/state/settings/settings.ts";
import { clusterOf, OFF, votes } from "../health/cluster-of.ts";

/** The nodes that are reported after each of these minutes, while the monitor of pve3 does not respond. */
function reported(minutes: readonly number[], values: object, present = [1, 2, 3]): string[] {
  const settings = parseSettings(JSON.stringify({ settings: values }));
  const facts = clusterOf({
    pve1: { settings, quorum: votes(present) },
    pve3: { ...OFF, silent: "no monitor" },
  });
  const watch = watchSilentMonitors();
  return minutes.map((minute) =>
    watch(facts, minute * 60_000)
      .flatMap(({ members }) => members)
      .join(),
  );
}

test("a node that is online without its monitor is reported once its timer should have started that", () => {
  expect(reported([0, 10, 21], { monitor: "on" })).toEqual(["", "", "pve3"]);
});

test("a node that is offline, or whose monitor the owner has switched off, is not", () => {
  expect(reported([0, 60], { monitor: "on" }, [1, 2])).toEqual(["", ""]);
  expect(reported([0, 60], { monitor: "on", "monitor.pve3": "off" })).toEqual(["", ""]);
});
