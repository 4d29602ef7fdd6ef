/** What becomes of the mirrors of directories when a node leaves or is removed. */

import { expect, test } from "bun:test";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { MIRRORS_STATE, MIRRORS_UNIT } from "../../../src/state/records/mirrors.ts";
import { typeCommand } from "../../released/command-line.ts";
import { directoriesOf } from "../../sim/guest-directories.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failover, OPTIONS } from "../failover/on-simulator.ts";
import { addKeysAndNames } from "./simulated.ts";

function withMirror(body: (sim: Simulator) => Promise<void>, storage: "zfs" | "thin" = "zfs"): Promise<void> {
  const namedSites = { home: ["pve1"], parents: ["pve2"], office: ["pve3"] };
  return simulate({ nodes: 3, namedSites, storage }, async (sim) => {
    addKeysAndNames(sim);
    sim.node("pve1").write("/srv/photos/one.jpg", "a picture");
    const config = "mp0: /srv/photos,mp=/photos,replicate=0\n";
    await sim.addGuest("100", { kind: "ct", replicas: ["pve2"], config });
    await typeCommand(sim, "pve1", "replicate /srv/photos --yes");
    await sim.wait(600_000);
    await body(sim);
  });
}

const leave = (sim: Simulator, name: string) =>
  sim.run(name, (cluster, ui) => leaveCluster(cluster, { ...OPTIONS, acceptRisks: [] }, ui));
const mirrorsOn = (sim: Simulator, name: string) =>
  [...sim.node(name).volumes.keys()].filter((one) => one.includes("tailmox-dir-"));

test.each([
  ["pve1", "The mirrors of /srv/photos are no longer updated. They stay on pve2"],
  ["pve2", "!! The cluster loses the mirrors of /srv/photos"],
])("if %s leaves, it stops mirroring, and the volumes stay where doctor lists them", (name, warning) =>
  withMirror(async (sim) => {
    const before = mirrorsOn(sim, "pve2");
    await leave(sim, name);
    expect(sim.output.join("\n")).toContain(warning);
    expect(sim.log.join("\n")).toContain(`systemctl stop ${MIRRORS_UNIT}`);
    await sim.applySettings();
    expect([sim.node(name).read(MIRRORS_STATE.path), mirrorsOn(sim, "pve2")]).toEqual([undefined, before]);
    expect(JSON.stringify(await typeCommand(sim, "pve2", "doctor --space"))).toContain("the mirror of");
  }),
);

test("the list of what stays names the directory, and has one item for its mirror", () =>
  withMirror(async (sim) => {
    const { leftovers = [] } = await leave(sim, "pve2");
    expect(leftovers.map(({ what }) => what).filter((what) => what.includes("mirror"))).toEqual([
      "the mirror of /srv/photos from pve1, with its points",
    ]);
  }, "thin"));

test("once their node has left, the mirrors go to another one, even if its pool has no guest", () =>
  withMirror(async (sim) => {
    await leave(sim, "pve2");
    await sim.applySettings();
    await sim.wait(600_000);
    expect(mirrorsOn(sim, "pve3")).toHaveLength(1);
  }));

test("a guest keeps its files on the clone after its former node is removed, its own has left, and that has rebooted", () =>
  withMirror(async (sim) => {
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const removal = { ...OPTIONS, acceptRisks: [], node: "pve1", plane: undefined };
    await sim.run("pve2", (cluster, ui) => removeFromCluster(cluster, removal, ui));
    expect(sim.output.join("\n")).toContain("They stay on pve2, and guests that run on them keep working");
    await sim.wait(600_000);
    await leave(sim, "pve2");
    await sim.crash("pve2");
    await sim.boot("pve2");
    await sim.wait(600_000);
    const node = sim.node("pve2");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(node.read(`${directoriesOf(node, "100").get("/photos")}/one.jpg`)).toBe("a picture");
  }));
