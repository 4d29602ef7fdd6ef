import { describe, expect, spyOn, test } from "bun:test";
import { basename } from "node:path/posix";
import * as run from "../../../../src/cli/run.ts";
import { makeScreen, NOWHERE } from "../../../../src/cli/screen.ts";
import { leaveCommand } from "../../../../src/commands/leave.ts";
import { UserError } from "../../../../src/errors.ts";
import { deleteSavedData } from "../../../../src/failover/unreplicated/saved-data.ts";
import { removeHoldService } from "../../../../src/holds/install.ts";
import * as local from "../../../../src/host/local.ts";
import type { LeaveResult } from "../../../../src/membership/leave/leave.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { parse } from "../../cli/parse.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { bringBack, failOverFrom } from "../../migrate/failed-over.ts";
import { days, set } from "../../restore/scheduled/on-simulator.ts";
import { pointsOf, restoring } from "../../restore/with-points.ts";
import { adviceOfPurge, paste } from "./purge.ts";

const YES = { yes: true, dryRun: false };

/** Runs the command itself, because that chooses the name under which the features know this host. */
async function leave(sim: Simulator, name: string, flags: Record<string, unknown> = {}) {
  const seen = { text: "", leftovers: [] as LeaveResult["leftovers"] };
  await sim.run(name, async ({ here }, ui) => {
    using _host = spyOn(local, "ownHost").mockResolvedValue(here);
    using _run = spyOn(run, "changeHere").mockImplementation(async (_command, _flags, work) => {
      const { lines, result } = await work({ ...ui, screen: makeScreen(NOWHERE), guide: undefined });
      Object.assign(seen, result, { text: lines.join("\n") });
      return 0;
    });
    await leaveCommand.run({ yes: true, ...flags }, []);
  });
  return seen;
}

async function refusalOn(sim: Simulator, name: string): Promise<UserError> {
  const outcome = await leave(sim, name).catch((error: unknown) => error);
  if (outcome instanceof UserError) return outcome;
  throw new Error(`leave has not refused: ${Bun.inspect(outcome)}`);
}

/** Runs a printed command, with a yes to its plan. */
async function follow(sim: Simulator, name: string, line: string): Promise<void> {
  if (!line.startsWith("tailmox ")) return paste(sim.node(name), line);
  const words = line.split(" ").slice(1);
  const { name: command, flags, args } = await parse(words);
  expect(words).toContain("--delete");
  const acceptRisks = (["whole-disk"] as const).filter((one) => words.includes(one));
  const options = { ...YES, command, id: String(flags["--unreplicated"]), acceptRisks };
  if (command === "restore")
    await sim.run(name, restoring(args[1], { guest: args[0] ?? "", action: "delete" }));
  else await sim.run(name, (cluster, ui) => deleteSavedData(cluster, options, ui));
}

/** It leaves out the snapshots of Proxmox's own replication. */
function volumesOn(sim: Simulator, name: string): string[] {
  return [...sim.node(name).volumes].flatMap(([path, { snapshots }]) => [
    basename(path),
    ...snapshots.flatMap((one) => (/^__replicate_\d/.test(one.name) ? [] : `${basename(path)}@${one.name}`)),
  ]);
}

/** Both `undo` and the package's prerm remove the protection first. */
async function purge(sim: Simulator, name: string): Promise<void> {
  await sim.run(name, ({ here }) => removeHoldService(here));
  for (const line of adviceOfPurge(sim.node(name))) await paste(sim.node(name), line);
}

/** Guest 100 on pve1 has restore points, and has been restored twice. */
async function addRestored(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { replicas: ["pve2"], config: "agent: 1\n" });
  await set(sim, RESTORE_POINTS, "keep-daily=7");
  for (const _ of ["first", "second"]) {
    sim.write("100");
    await days(sim, 2);
    sim.write("100");
    const point = (await pointsOf(sim, "pve1")).find(({ name }) => name.startsWith("auto-"));
    await sim.run("pve1", restoring(point?.name));
    await sim.wait(60_000);
  }
  expect(volumesOn(sim, "pve1").join()).toContain("kept-100-");
}

describe.each(["thin", "zfs"] as const)("on %s", (storage) => {
  const it = (title: string, nodes: number, body: (sim: Simulator) => Promise<void>) =>
    test(title, () => simulate({ nodes, storage }, body));

  it("leave deletes the replicas to and from its node", 2, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    // The simulator plays the removal of a ZFS job only on the node that asks for it.
    await sim.addGuest("200", { on: "pve2", replicas: storage === "thin" ? ["pve1"] : [] });
    await leave(sim, "pve2");
    const volumes = sim.nodes.map((node) => [...node.volumes.keys()].map((name) => basename(name)));
    expect(volumes).toEqual([["vm-100-disk-0"], ["vm-200-disk-0"]]);
    expect(sim.warned).not.toContain("replication");
  });

  it("after a failback, leave deletes the saved data, but not with --yes alone", 3, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    sim.write("100");
    await failOverFrom(sim);
    await bringBack(sim);
    await sim.run("pve1", failback({ limitMbit: 100 }));
    const error = await refusalOn(sim, "pve1");
    expect(error).toMatchObject({
      code: "E_RISK",
      fix: expect.stringMatching(/tailmox leave --accept-risk saved-data$/),
    });
    expect(sim.output.join("\n")).toContain(
      "!! This permanently destroys saved data: changes from guest 100",
    );
    const saved = () => sim.nodes.flatMap(({ name }) => volumesOn(sim, name)).join();
    expect(saved()).toContain("kept-100-");
    await leave(sim, "pve1", { acceptRisk: ["saved-data"] });
    expect([saved().includes("kept-"), sim.runningOn("100")]).toEqual([false, ["pve1"]]);
  });

  it("the last node keeps its records until the saved data is deleted", 2, async (sim) => {
    await addRestored(sim);
    await leave(sim, "pve2");
    expect((await refusalOn(sim, "pve1")).likely).toEndWith("former states of guest 100");
    await leave(sim, "pve1", { acceptRisk: ["saved-data"] });
    await purge(sim, "pve1");
    expect(volumesOn(sim, "pve1")).toEqual(["vm-100-disk-0"]);
  });

  if (storage === "thin")
    it("the plan names the lost snapshots once for all guests", 2, async (sim) => {
      for (const id of ["101", "103"]) await sim.addGuest(id, { replicas: ["pve2"] });
      await set(sim, RESTORE_POINTS, "keep-daily=7");
      await days(sim, 1);
      await leave(sim, "pve1", { dryRun: true });
      expect(sim.output.join("\n")).toContain(
        "deletes the restore points and sync snapshots of guests 101, 103. ",
      );
    });

  for (const by of ["leave", "apt"])
    it(`${by} names what a node without contact has kept, with commands that work`, 2, async (sim) => {
      await addRestored(sim);
      if (by === "leave" || storage === "thin") await sim.addGuest("200", { on: "pve2", replicas: ["pve1"] });
      await sim.crash("pve2");
      const { text, leftovers = [] } = await leave(sim, "pve1", { acceptRisk: ["no-contact"] });
      expect(sim.output.join("\n")).toContain("Saved data stays in this host's pools");
      expect(text).toContain("tailmox keeps this in the pools of pve1");
      expect(text).not.toContain("could not be measured");
      for (const { command } of leftovers) expect(text).toContain(command);
      await sim.wait(10_000);
      if (by === "leave") for (const { command } of leftovers) await follow(sim, "pve1", command);
      else await purge(sim, "pve1");
      expect(volumesOn(sim, "pve1")).toEqual(["vm-100-disk-0"]);
      expect(sim.runningOn("100")).toEqual(["pve1"]);
    });
});
