/* Histories that have found a fault on LVM-thin. */

import { expect, test } from "bun:test";
import { THIN_JOBS_FILE } from "../../../src/pve/files/job-files.ts";
import type { History } from "../../sim/histories/history.ts";
import { play } from "../../sim/histories/play.ts";
import { historyOf } from "../../sim/histories/seeds.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { simulate } from "../../sim/simulator.ts";
import { createLv, lvsOn } from "../../sim/thin-pools.ts";
import { failover } from "../failover/on-simulator.ts";

const FOUND: Record<string, History> = {
  "a guest that was moved to its replica by hand runs again after the advice of doctor": {
    nodes: 3,
    guests: [{ kind: "ct", replicas: 1 }],
    events: ["crash", { kind: "move by hand", node: 1 }],
  },
  "no snapshot keeps growing after the failed node has been removed": await historyOf(22),
  "nor does one that the node has taken itself for a failback": await historyOf(235),
  "a node does not leave in the middle of a migration": await historyOf(216),
  "no sync is left of a guest that was deleted after its failover": {
    nodes: 4,
    homeNodes: 2,
    guests: [{ kind: "ct", replicas: 2 }],
    events: ["crash", "failover", "delete a guest"],
  },
  "the log says why a new guest's first sync renames the restore points of its predecessor": {
    nodes: 2,
    primary: "pve1",
    points: true,
    backups: true,
    guests: [{ kind: "vm", replicas: 1 }],
    events: ["run jobs", "crash", "failover", { kind: "reuse a VMID", other: 1 }, "boot", "replicate"],
  },
  "a point that is made from the replica does not get the name of another point": await historyOf(2000124),
  // These are slow, so only the long run plays them.
  ...(process.env.TAILMOX_FAULTS && {
    "no base stays for a node that HA has taken out of the job": await historyOf(102),
    "an interrupted migration and the record about a third node do not wait for each other":
      await historyOf(1044),
  }),
};

test.each(Object.entries(FOUND))("%s", async (_, history) => {
  expect((await play({ ...history, storage: "thin" })).failure).toBeUndefined();
});

test("the replica outlasts the job of a guest that has only its cloud-init drive on that node", () =>
  simulate({ storage: "thin" }, async (sim) => {
    const node = sim.node("pve2");
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.crash("pve1");
    moveConfig(node, "100", "pve2");
    createLv(node, "pve/vm-100-cloudinit");
    await sim.wait(60_000);
    node.write(THIN_JOBS_FILE, undefined);
    await sim.wait(120_000);
    expect(lvsOn(node).join()).toContain("tmx_vm-100-disk-0_sync-");
  }));

test("only the saved disk stays on the failed node if the guest has been deleted since its failover", () =>
  simulate({ storage: "thin" }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const [unsynced] = sim.write("100");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const node = sim.node("pve2");
    await sim.exec(node, node.system, ["qm", "stop", "100"]);
    await sim.exec(node, node.system, ["qm", "destroy", "100", "--purge"]);
    await sim.boot("pve1");
    await sim.wait(180_000);
    expect(lvsOn(sim.node("pve1"))).toEqual([expect.stringMatching(/^pve\/kept-100-/)]);
    expect(sim.whereIs(unsynced)).toEqual([expect.stringMatching(/^pve1:.*kept-100-/)]);
  }));
