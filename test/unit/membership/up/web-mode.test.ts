import { expect, test } from "bun:test";
import { unitPath } from "../../../../src/host/unit.ts";
import { renewalPart, webPart } from "../../../../src/membership/index.ts";
import { SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import { NODE_WEB, WEB } from "../../../../src/state/settings/keys.ts";
import { forNode, parseSettings, writeSettings } from "../../../../src/state/settings/settings.ts";
import { logOutAll } from "../../../sim/programs/tailscale-login.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { applyParts, expectIdle } from "../../settings/apply-parts.ts";
import { prepareHosts, runUp, skipForecast } from "./simulated.ts";

const apply = (sim: Simulator, node: string) => applyParts(sim, [webPart], node);
const modeOf = (sim: Simulator, node: string) =>
  parseSettings(sim.node("pve1").read(SETTINGS_STATE.path)).get(forNode(NODE_WEB, node));

/** pve2 is in no cluster. `requests` lists the requests for a certificate, all of which fail. */
function it(
  title: string,
  body: (sim: Simulator, requests: string[]) => Promise<void>,
  hasCertificates = true,
) {
  test(title, () =>
    simulate({ nodes: 1, standalone: 1 }, async (sim) => {
      prepareHosts(sim);
      skipForecast(sim);
      const tailnet = Object.assign(
        logOutAll(sim, async () => ({})),
        { hasCertificates },
      );
      for (const node of sim.nodes) tailnet.loggedIn.add(node);
      const requests: string[] = [];
      sim.interceptors.unshift((line) => {
        if (line.includes("tailscale serve status")) return { stdout: "{}" };
        if (!/^\w+: tailscale cert/.test(line)) return undefined;
        requests.push(line);
        return { exitCode: 1 };
      });
      await body(sim, requests);
    }),
  );
}

it("--web none is remembered from --staging until after the join, and --web serve overrides it", async (sim, requests) => {
  await runUp(sim, "pve2", { staging: true, web: "none" });
  await runUp(sim, "pve2", { staging: true });
  await runUp(sim, "pve2", { join: "pve1" });
  await apply(sim, "pve2");
  await runUp(sim, "pve2", { join: "pve1" });
  expect([requests, modeOf(sim, "pve2")]).toEqual([[], "none"]);
  await runUp(sim, "pve2", { web: "serve" }).catch(() => undefined);
  expect(requests).toHaveLength(1);
});

it("neither a postponed nor a failed certificate counts as a choice of none", async (sim, requests) => {
  await runUp(sim, "pve2", { staging: true, web: "none", webLater: true });
  await runUp(sim, "pve2", { join: "pve1" });
  await apply(sim, "pve2");
  expect([requests.length, modeOf(sim, "pve2")]).toEqual([1, "serve"]);
});

it("an existing node without a certificate keeps none, and a new node follows it", async (sim, requests) => {
  await apply(sim, "pve1");
  await runUp(sim, "pve2", { join: "pve1" });
  await apply(sim, "pve2");
  expect([requests, modeOf(sim, "pve1"), modeOf(sim, "pve2")]).toEqual([[], "none", "none"]);
  await expectIdle(sim, [webPart, renewalPart]);
});

it(
  "a tailnet without certificates says nothing about the owner's choice",
  async (sim) => {
    await apply(sim, "pve1");
    expect(modeOf(sim, "pve1")).toBe("auto");
  },
  false,
);

it("the cluster's default and damaged settings both keep a new node private", async (sim, requests) => {
  await sim.run("pve1", ({ here }) => writeSettings(here, [[WEB, "none"]]));
  expect((await runUp(sim, "pve2", { dryRun: true })).web?.kind).toBe("none");
  sim.node("pve1").write(SETTINGS_STATE.path, "{");
  expect((await runUp(sim, "pve2", { dryRun: true })).web?.reason).toContain("cannot be read");
  expect(requests).toEqual([]);
});

it("a changed setting is tried once", async (sim, requests) => {
  await sim.run("pve1", ({ here }) => writeSettings(here, [[forNode(NODE_WEB, "pve1"), "serve"]]));
  expect(await apply(sim, "pve1")).toEqual(["no certificate could be fetched through Tailscale"]);
  await apply(sim, "pve1");
  expect(requests).toHaveLength(1);
});

it("an update rewrites the renewal units for the same hostname", async (sim) => {
  const path = unitPath("tailmox-certificate.service");
  sim.node("pve2").write(path, "[Service]\nExecStart=tailscale cert --older old.ts.net\n");
  expect(await applyParts(sim, [renewalPart])).toEqual([]);
  expect(sim.node("pve2").read(path)).toContain("key.pem old.ts.net\n");
  expect(sim.node("pve1").read(path)).toBeUndefined();
});
