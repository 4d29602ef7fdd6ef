import { describe, expect, test } from "bun:test";
import { OWNED } from "../../../src/failover/instances.ts";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { compareHolds } from "../../../src/services/compare.ts";
import { readDatasets } from "../../../src/storage-tools/zfs/datasets.ts";
import { TASKS } from "../../sim/programs/guests.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import type { Simulator } from "../../sim/simulator.ts";
import type { Volume } from "../../sim/world.ts";
import {
  addVolume,
  answer,
  booted,
  CHANGED,
  claimGuest,
  DISK,
  hasHold,
  outcome,
  PIN,
  setJobState,
  synced,
  UNCHANGED,
} from "./held-volumes.ts";
import { disabledJobs, expectOrder, failing, records } from "./on-simulator.ts";

describe("a node that does not own the guest", () => {
  test.each([4, 0])(
    "releases an unchanged replica, and reschedules its job only after failures (%d)",
    (failures) =>
      booted(UNCHANGED, {}, async (sim) => {
        setJobState(sim, { last_sync: 1000, fail_count: failures });
        expect(await outcome(sim)).toBe("released");
        expect(sim.logged(/pve2: pvesr schedule-now 100-0/)).toHaveLength(Math.sign(failures));
        expect(records(sim)).toEqual([]);
      }),
  );

  test.each([
    ["its own last writes", CHANGED],
    ["writes before a pin that a failed run has renamed", { [synced(1000)]: 9, "recv-77-1": 4 }],
    [
      "a replica that is newer than the one that the guest started from",
      { [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: 0 },
    ],
    ["a disk that shares no snapshot with the guest", { [synced(400)]: 9, [PIN]: 0 }],
  ])("keeps the hold and opens one record for %s", (_, snapshots) =>
    booted(snapshots, {}, async (sim) => {
      expect(await outcome(sim)).toStartWith("saving");
      expect(await outcome(sim)).toStartWith("saving");
      expect(records(sim)).toMatchObject([{ guest: "100", lost: "pve1", keeper: "pve1", jobs: ["100-0"] }]);
      expect(disabledJobs(sim)).toEqual(["100-0"]);
      expect(sim.log).toContain("pve1: systemctl start tailmox-takeover.service");
    }),
  );

  test("does not cancel the stop of the failover service, for which a running failover waits", () =>
    booted(CHANGED, {}, async (sim) => {
      answer(sim, /systemctl is-active tailmox-takeover/, { exitCode: 3, stdout: "deactivating\n" });
      expect(await outcome(sim)).toStartWith("saving");
      expect(sim.logged(/systemctl start tailmox-takeover/)).toEqual([]);
    }));

  test("counts writes that were still in the intent log when the pin was taken", () =>
    booted(UNCHANGED, {}, async (sim, volume) => {
      volume.data = [...volume.data, "replayed"];
      expect(await outcome(sim)).toStartWith("saving");
    }));

  test("stops a second instance of the guest, and records that it ran twice", () =>
    booted(UNCHANGED, {}, async (sim) => {
      for (const name of ["pve1", "pve2"]) sim.node(name).running.set("100", []);
      sim.node("pve1").files.set(`${OWNED}/100.conf`, "memory: 512\n");
      expect(await outcome(sim)).toStartWith("saving");
      expect([sim.runningOn("100"), records(sim)]).toMatchObject([["pve2"], [{ ranTwice: true }]]);
    }));

  test("does not stop the other end of a migration", () =>
    booted(UNCHANGED, { config: "lock: migrate\n" }, async (sim) => {
      failing(sim, /^pve2: .*flock/);
      expect(await outcome(sim)).toBe("waiting: the guest is migrating");
      expect(sim.logged(/stop-instance/)).toEqual([]);
    }));

  test.each<[string, (sim: Simulator) => unknown, string]>([
    ["without quorum", (sim) => sim.partition("pve1"), "waiting: the node has no quorum"],
    ["with an outdated /etc/pve", (sim) => failing(sim, /touch/), "waiting"],
    ["while the guest's node is offline", (sim) => sim.crash("pve2"), "waiting: its node pve2"],
    ["if that node's ZFS fails", (sim) => failing(sim, /^pve2: zfs/), "failed"],
    ["if that node lacks its pool", (sim) => answer(sim, /^pve2: zfs/, {}), "failed: pve2 does not have"],
    ["if its own volume is locked", (sim) => failing(sim, /flush-volumes/), "failed"],
  ])("releases nothing %s", (_, spoil, expected) =>
    booted(UNCHANGED, {}, async (sim) => {
      await spoil(sim);
      expect(await outcome(sim)).toStartWith(expected);
    }),
  );

  test("releases what was left by a run that failed between two disks", () =>
    booted({ [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: 0 }, {}, async (sim) => {
      setJobState(sim, { last_sync: 1000, fail_count: 1 });
      expect(await outcome(sim)).toBe("released");
    }));

  test.each([
    ["the last good run never reached this node", 1200, 0],
    ["the volume was written to afterwards", 1000, 4],
  ])("does not attribute a difference to a failed run if %s", (_, lastSync, writes) =>
    booted({ [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: writes }, {}, async (sim) => {
      addVolume(sim, "pve2", { [synced(1000)]: 9, [synced(1200)]: 1 });
      setJobState(sim, { last_sync: lastSync, fail_count: 1 });
      expect(await outcome(sim)).toStartWith("saving");
    }),
  );

  test("neither stops nor releases anything until the other node agrees that it owns the guest", () =>
    booted(UNCHANGED, {}, async (sim) => {
      claimGuest(sim, "pve2", "pve1");
      expect(await outcome(sim)).toBe("waiting: the guest is changing nodes");
      expect(sim.logged(/stop-instance/)).toEqual([]);
    }));

  const task = (type: string, start: number, status = "OK") => {
    const hex = (value: number) => value.toString(16).toUpperCase().padStart(8, "0");
    return `UPID:pve1:000004D2:00001000:${hex(start)}:${type}:100:root@pam: ${hex(start + 60)} ${status}\n`;
  };

  test.each([
    ["a live migration has transferred them", task("qmstart", 10) + task("qmigrate", 990), "released"],
    ["the migration failed", task("qmigrate", 990, "migration aborted"), "saving"],
    ["the VM was started here afterwards", task("qmigrate", 990) + task("qmstart", 2000), "saving"],
    ["the migration is older than the last sync", task("qmigrate", 100), "saving"],
  ])("judges writes after the last snapshot by whether %s", (_, tasks, expected) =>
    booted(CHANGED, {}, async (sim) => {
      sim.node("pve1").write(TASKS, tasks);
      expect(await outcome(sim)).toStartWith(expected);
    }),
  );

  test.each([
    [{ stdout: "" }, "released"],
    [{ stdout: "+\t/etc/new\n" }, "saving"],
    [{ exitCode: 1 }, "saving"],
  ])("judges writes to a container's replica by zfs diff, which answers %j", (result, expected) =>
    booted(CHANGED, { disk: "subvol-100-disk-0" }, async (sim) => {
      answer(sim, /zfs diff/, result);
      expect(await outcome(sim)).toStartWith(expected);
    }),
  );

  test("leaves an old replica without a job where it is", () =>
    booted({ [synced(400)]: 9, [PIN]: 0 }, { targets: [] }, async (sim) => {
      expect(await outcome(sim)).toBe("released");
      expect(sim.node("pve1").volumes.has(`${POOL}/${DISK}`)).toBe(true);
    }));

  test("does not mistake another program's hold for its own", () =>
    booted({ [synced(1000)]: 9, "recv-5-1": 4 }, {}, async (sim, volume) => {
      volume.snapshots[1]?.holds.add("backup").delete("tailmox");
      expect(await sim.run("pve1", comparePass)).toBeUndefined();
      expect(sim.logged(/zfs (release|destroy)/)).toEqual([]);
    }));
});

describe("a pin that a failing replication run renames", () => {
  /** Renames the pin before the chosen ones of the matching commands. The returned function counts those commands. */
  function renameBefore(sim: Simulator, volume: Volume, command: RegExp, isChosen: (nth: number) => boolean) {
    let count = 0;
    sim.interceptors.push((line) => {
      if (command.test(line) && isChosen(++count))
        Object.assign(volume.snapshots[1] ?? {}, { name: `recv-${count}-1`, isDeferred: true });
      return undefined;
    });
    return () => count;
  }

  const read = (sim: Simulator) => sim.run("pve1", ({ here }) => readDatasets(here, [`${POOL}/${DISK}`]));

  test("is released, whichever ZFS command of the comparison comes next", async () => {
    let commands = 1;
    for (let moment = 1; moment <= commands; moment++) {
      await booted(UNCHANGED, {}, async (sim, volume) => {
        const count = renameBefore(sim, volume, /^pve1: zfs /, (nth) => nth === moment);
        await sim.run("pve1", compareHolds);
        expect({ moment, hasHold: hasHold(sim, "pve1") }).toEqual({ moment, hasHold: false });
        commands = count();
      });
    }
    expect(commands).toBeGreaterThan(10);
  });

  test("is released although the first listing has missed it", () =>
    booted(UNCHANGED, {}, async (sim) => {
      let listings = 0;
      sim.interceptors.push((line) => (/-t snapshot/.test(line) && ++listings === 1 ? {} : undefined));
      await sim.run("pve1", compareHolds);
      expect(hasHold(sim, "pve1")).toBe(false);
    }));

  test("is read with its hold under its new name", () =>
    booted(CHANGED, {}, async (sim, volume) => {
      renameBefore(sim, volume, /zfs holds/, (nth) => nth === 1);
      const snapshots = (await read(sim)).get(`${POOL}/${DISK}`)?.snapshots;
      expect(snapshots?.at(-1)).toMatchObject({ name: "recv-1-1", isHeld: true });
    }));

  test("causes an error if its hold can never be read", () =>
    booted(CHANGED, {}, async (sim, volume) => {
      renameBefore(sim, volume, /zfs holds/, () => true);
      await expect(read(sim)).rejects.toMatchObject({ code: "E_COPY_FAILED" });
    }));
});

describe("the guest's own node", () => {
  const OWN = { home: "pve1", targets: ["pve2"] };

  test("releases its hold once the replica's node agrees, after ending that node's imports", () =>
    booted(CHANGED, OWN, async (sim) => {
      expect(await outcome(sim)).toBe("released");
      expectOrder(sim, /pvesm import/, /zfs release/);
    }));

  test("keeps it while the replica's node is offline, unless that is planned", () =>
    booted(CHANGED, OWN, async (sim) => {
      await sim.crash("pve2");
      expect(await outcome(sim)).toStartWith("waiting: pve2 is offline");
      sim.node("pve1").write("/etc/pve/tailmox-spare-hosts", "100.64.0.2 pve2\n");
      expect(await outcome(sim)).toBe("released");
    }));

  test("keeps it while the other node believes that it owns the guest, or is sending a run", () =>
    booted(CHANGED, OWN, async (sim) => {
      const agree = claimGuest(sim, "pve2");
      expect(await outcome(sim)).toStartWith("waiting: pve2 still treats");
      agree();
      failing(sim, /^pve2: .*flock/);
      expect(await outcome(sim)).toStartWith("waiting: pve2 still treats");
    }));

  test("releases it from a guest that has become a template in the meantime", () =>
    booted(
      { ...CHANGED, __base__: 0 },
      { home: "pve1", targets: [], disk: "base-100-disk-0" },
      async (sim) => {
        expect(await outcome(sim)).toBe("released");
      },
    ));

  test("keeps it while HA is about to recover the guest", () =>
    booted(CHANGED, OWN, async (sim) => {
      sim.node("pve1").write("/etc/pve/ha/resources.cfg", "vm: 100\n");
      sim
        .node("pve1")
        .write("/etc/pve/ha/manager_status", '{"node_status":{"pve1":"fence"},"service_status":{}}');
      expect(await outcome(sim)).toStartWith("waiting: HA");
    }));
});
