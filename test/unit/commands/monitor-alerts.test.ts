import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { testLines } from "../../../src/commands/monitor-test.ts";
import { applySteps } from "../../../src/host/step.ts";
import { testAllChannels } from "../../../src/monitor/channel-test.ts";
import { planDismissal } from "../../../src/monitor/dismiss.ts";
import { readDashboard } from "../../../src/monitor/install.ts";
import * as notify from "../../../src/monitor/notify.ts";
import * as peers from "../../../src/monitor/peers.ts";
import { planMonitorOn } from "../../../src/monitor/switch.ts";
import type { ClusterView } from "../../../src/monitor/view.ts";
import { serveDashboards } from "../../sim/programs/monitor.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

afterEach(() => void mock.restore());

const showView = (view: () => Partial<ClusterView> | undefined) =>
  spyOn(peers, "askView").mockImplementation(async () => view() as ClusterView | undefined);

async function startMonitors(sim: Simulator): Promise<void> {
  serveDashboards(sim);
  const urls = {
    webhooks: ["https://good.example.com/secret", "https://gone.example.com/secret"],
    heartbeat: ["https://beat.example.com/secret"],
  };
  await sim.run("pve1", async (cluster, ui) => {
    const { steps } = await planMonitorOn(cluster, await readDashboard(cluster.here), urls);
    await applySteps(cluster.here, steps, ui.progress);
  });
}

test("monitor test has a result for each channel and each node, and leaves a stopped heartbeat alone", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await startMonitors(sim);
    await sim.crash("pve3");
    sim.interceptors.push((line) =>
      /^pve2: \S*tailmox monitor test/.test(line) ? { exitCode: 2 } : undefined,
    );
    showView(() => ({ heartbeat: null }));
    spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    const call = spyOn(notify, "call").mockImplementation(async ({ hostname }) => {
      if (hostname.startsWith("gone")) throw new Error("the server returned HTTP 404");
      return "";
    });
    expect(testLines(await sim.run("pve1", testAllChannels))).toEqual([
      "1 of 3 tests failed.",
      "   pve1, mail to root: accepted",
      "   pve1, webhook good.example.com: accepted",
      "!! pve1, webhook gone.example.com: failed (the server returned HTTP 404)",
      "   pve1, heartbeat beat.example.com: skipped (no node sends it at present, and a",
      "     request would end the service's alarm)",
      "   pve2, monitor: skipped (its tailmox is too old for this test)",
      "   pve3, monitor: skipped (the node was not reached)",
      "Proxmox forwards root's mail as set under Datacenter > Notifications.",
      "To replace the webhooks: tailmox monitor on --webhook-file FILE",
    ]);
    expect(call).toHaveBeenCalledTimes(2);
  }));

test("doctor --dismiss works without quorum, and succeeds only once the monitor confirms it", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.crash("pve1");
    const request = () => sim.node("pve2").read("/run/tailmox-monitor/facts/dismissals");
    let state: "off" | "stuck" | "on" = "off";
    const alertOf = (name: string) => {
      const isDismissed = state === "on" && request()?.includes(name) === true;
      return { key: name, name, version: 7, what: name, repeats: !isDismissed, isDismissed };
    };
    showView(() => (state === "off" ? undefined : { alerts: ["a:100", "a:101", "ab:100"].map(alertOf) }));
    const dismiss = (name: string) =>
      sim
        .run("pve2", async ({ here }, ui) =>
          applySteps(here, (await planDismissal(here, [name])).steps, ui.progress),
        )
        .then(
          () => "dismissed",
          (error: Error) => error.message,
        );
    expect(await dismiss("a")).toBe("the monitor on this node does not list its alerts");
    state = "stuck";
    expect(await dismiss("a:1")).toBe('no open alert is called "a:1"');
    expect(await dismiss("a:100")).toBe("the monitor has not confirmed the dismissal");
    sim.node("pve2").write("/run/tailmox-monitor/facts/dismissals", undefined);
    state = "on";
    expect(await dismiss("a")).toBe("dismissed");
    expect(JSON.parse(request() ?? "")).toEqual([
      { key: "a:100", version: 7 },
      { key: "a:101", version: 7 },
    ]);
  }));
