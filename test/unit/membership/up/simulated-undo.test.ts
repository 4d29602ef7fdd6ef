import { expect, test } from "bun:test";
import { dirname } from "node:path";
import { unitPath } from "../../../../src/host/unit.ts";
import { undo } from "../../../../src/membership/up/undo.ts";
import { CERTIFICATE } from "../../../../src/pve/web-certificate.ts";
import { RENAME_STATE } from "../../../../src/state/records/before-join.ts";
import { KERNEL_STATE } from "../../../../src/state/records/network-kernel.ts";
import { NETWORK_STATUS, ROUTES_STATE } from "../../../../src/state/records/network-status.ts";
import type { Installed } from "../../../../src/state/registry/installed.ts";
import { FILES } from "../../../../src/state/registry/registry.ts";
import { PERMANENT_UNITS, TEMPORARY_UNITS } from "../../../../src/state/registry/units.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { killAtEachChange, type Simulator, simulate, type Work } from "../../../sim/simulator.ts";
import { prepareHosts } from "./simulated.ts";

/* The registry says what `undo` removes, and the manual is generated from it. These tests hold `undo` to that. */

const HOST = { nodes: 0, standalone: 1 };
const ENTRIES = [...FILES, ...PERMANENT_UNITS, ...TEMPORARY_UNITS];

function pathsOf(entries: readonly Installed[]): string[] {
  return entries
    .flatMap(({ names }) => names)
    .flatMap((name) => {
      if (name === CERTIFICATE.folder) return [CERTIFICATE.cert, CERTIFICATE.key, CERTIFICATE.set];
      if (name === dirname(NETWORK_STATUS.path)) return NETWORK_STATUS.path;
      return name.startsWith("/") ? name : unitPath(name);
    });
}

const REMOVED = pathsOf(ENTRIES.filter((entry) => entry.undo !== undefined));
/** What is in /run ends with the next reboot, whether or not `undo` removes it. It finishes a begun rename. */
const KEPT = pathsOf(ENTRIES.filter((entry) => entry.undo === undefined)).filter(
  (path) => !path.startsWith("/run/") && path !== RENAME_STATE.path,
);

function install(sim: Simulator, paths: readonly string[]): void {
  prepareHosts(sim);
  for (const path of paths)
    sim.node("pve1").write(path, path.endsWith(".json") ? "{}\n" : "# Written by tailmox.\n");
  // A damaged list of routes stops the removal, because it alone tells tailmox's routes from the owner's.
  if (paths.includes(ROUTES_STATE.path))
    sim.node("pve1").write(ROUTES_STATE.path, '{"addresses":["192.168.1.50"]}\n');
  if (paths.includes(KERNEL_STATE.path))
    sim.node("pve1").write(KERNEL_STATE.path, '{"proxied":[],"conflicts":[]}\n');
  sim.interceptors.unshift((line) =>
    / ip -json (?:-details link|-4 netconf|rule) show/.test(line) ? { stdout: "[]" } : undefined,
  );
  sim.interceptors.push((line) => (line.includes("tailscale serve status") ? { stdout: "{}" } : undefined));
}

const present = (sim: Simulator, paths: readonly string[]) =>
  paths.filter((path) => sim.node("pve1").read(path) !== undefined);

const runUndo: Work<{ outcome: string }> = (_, ui) =>
  undo(ui.host, { tailscale: false, acceptRisks: [], yes: true, dryRun: false }, ui);

test("undo removes exactly what the registry says, even if it is killed after any change", async () => {
  const kills = await killAtEachChange(HOST, async (sim, interrupted) => {
    install(sim, [...REMOVED, ...KEPT]);
    await interrupted("pve1", runUndo);
    await sim.run("pve1", runUndo);
    expect(present(sim, REMOVED)).toEqual([]);
    expect(present(sim, KEPT)).toEqual(KEPT);
    expect(await sim.run("pve1", runUndo)).toMatchObject({ outcome: "nothing to do" });
  });
  expect(kills).toBeGreaterThan(30);
});

test("undo removes what leave and monitor off have kept for it", () =>
  simulate(HOST, async (sim) => {
    install(sim, pathsOf(ENTRIES.filter((entry) => entry.undo !== undefined && entry.leave === undefined)));
    await sim.run("pve1", runUndo);
    expect(present(sim, REMOVED)).toEqual([]);
  }));

test("whichever command fails, undo finishes", () =>
  failEachCommand(
    HOST,
    async (sim, disturbed) => {
      install(sim, [...REMOVED, ...KEPT]);
      const run = () => sim.run("pve1", runUndo);
      if (!(await disturbed(run))) await run();
      expect([present(sim, REMOVED), present(sim, KEPT)]).toEqual([[], KEPT]);
    },
    // The next boot empties /run.
    { always: /^fails .*rm .*monitor-webhooks/, except: /rm -rf \/run\/tailmox-network/ },
  ));
