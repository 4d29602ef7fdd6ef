import { describe, expect } from "bun:test";
import { moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { JOBS, runOtherJob } from "../../sim/programs/replication.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { cannotStartOn, editConfig, migrate, scenario, shutsDownSlowly, stateOf } from "./simulated.ts";

const saying = (text: string) => ({ code: "E_GUEST_FAILED", message: expect.stringContaining(text) });
const failureOf = (sim: Simulator, request = {}) => migrate(sim, request).catch((error: unknown) => error);
const steps = (sim: Simulator) =>
  sim.logged(/(?:qm|pct|ha-manager) |pvesr run|tailmox-moves\/100.json$|: sync/).map((line) =>
    line
      .replace(/systemd-run .* pvesr/, "pvesr")
      .replace(/ (?:write|mv) .*json$/, " record")
      .replace(/ (?:remove|rm) .*json$/, " delete the record"),
  );

describe.each([
  ["vm", "qm"],
  ["ct", "pct"],
] as const)("a %s", (kind, tool) => {
  scenario(
    "is replicated, recorded, shut down, migrated and started, in that order",
    { kind },
    async (sim) => {
      const [write] = sim.write("100");
      expect(await migrate(sim)).toEqual([
        expect.stringMatching(/^running on pve2, after \d+ s of downtime$/),
      ]);
      expect(steps(sim)).toEqual([
        "pve1: pvesr run --id 100-0",
        "pve3: record",
        `pve1: ${tool} shutdown 100 --timeout 180`,
        `pve1: ${tool} migrate 100 pve2`,
        expect.stringMatching(/^pve2: sync/),
        `pve2: ${tool} start 100`,
        expect.stringMatching(/^pve1: sync/),
        expect.stringMatching(/^pve2: sync/),
        "pve3: delete the record",
      ]);
      expect([stateOf(sim), sim.whereIs(write).length]).toEqual(["running on pve2", 2]);
      expect(await migrate(sim)).toEqual([]);
    },
  );

  scenario("keeps running until Proxmox has ended the job of another guest", { kind }, async (sim) => {
    runOtherJob(sim.node("pve1"), 600_000);
    const migrated = migrate(sim);
    await sim.wait(590_000);
    expect(stateOf(sim)).toBe("running on pve1");
    await migrated;
    expect(stateOf(sim)).toBe("running on pve2");
  });

  scenario("stays off if it was off before", { kind, running: false }, async (sim) => {
    expect([await migrate(sim), stateOf(sim)]).toEqual([["migrated to pve2"], "off on pve2"]);
  });

  scenario("is migrated when its shutdown takes longer than Proxmox waits", { kind }, async (sim) => {
    shutsDownSlowly(sim, 400_000);
    await migrate(sim);
    expect(stateOf(sim)).toBe("running on pve2");
  });

  scenario("is started again by its node if it powers off after 10 min", { kind }, async (sim) => {
    shutsDownSlowly(sim, 900_000);
    expect(await failureOf(sim)).toMatchObject(saying("pve1 starts it again"));
    expect(stateOf(sim)).toBe("running on pve1, recorded");
    await sim.wait(400_000);
    expect(stateOf(sim)).toBe("running on pve1");
  });

  scenario("stays off if its owner stops it after the migration was given up", { kind }, async (sim) => {
    shutsDownSlowly(sim, 900_000);
    await failureOf(sim);
    await sim.run("pve1", ({ guests, here }) =>
      guests.stop(here, { id: "100", tool: kind === "vm" ? "qm" : "pct" }),
    );
    await sim.wait(400_000);
    expect(sim.runningOn("100")).toEqual([]);
  });

  scenario("is not started by that watcher during a second run", { kind }, async (sim) => {
    shutsDownSlowly(sim, 900_000);
    await failureOf(sim);
    await migrate(sim);
    expect(sim.log).toContain("pve1: systemctl stop tailmox-restart-100.service");
    expect(stateOf(sim)).toBe("running on pve2");
  });

  scenario("runs on its old node again if it does not start on the target", { kind }, async (sim) => {
    cannotStartOn(sim, "pve2");
    expect(await failureOf(sim)).toMatchObject({
      ...saying("was not migrated to pve2, and is running on pve1"),
      likely: expect.stringContaining("start 100 failed on pve2"),
    });
    expect(stateOf(sim)).toBe("running on pve1");
  });

  scenario("runs on its old node again if the migration fails", { kind }, async (sim) => {
    sim.interceptors.push((line) =>
      line.includes(" migrate ") ? { exitCode: 255, stderr: "out of space" } : undefined,
    );
    expect(await failureOf(sim)).toMatchObject(saying("is running on pve1"));
    expect(stateOf(sim)).toBe("running on pve1");
  });

  scenario("makes every run fail while it starts nowhere", { kind }, async (sim) => {
    cannotStartOn(sim, "pve1", "pve2");
    for (const target of ["pve2", "pve2", "pve1"])
      expect(await failureOf(sim, { target })).toMatchObject(saying("is OFF on pve1"));
    cannotStartOn(sim);
    await migrate(sim);
    expect(stateOf(sim)).toBe("running on pve2");
  });
});

scenario(
  "a guest without a replica is not shut down before its initial sync is complete",
  { replicas: [] },
  async (sim) => {
    const [write] = sim.write("100");
    let atShutdown: string[] = [];
    sim.interceptors.push((line) => {
      if (line.includes("qm shutdown")) atShutdown = sim.whereIs(write);
      return undefined;
    });
    await migrate(sim, { restart: true, limitMbit: 1_000 });
    expect([atShutdown, stateOf(sim)]).toEqual([
      ["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"],
      "running on pve2",
    ]);
  },
);

scenario("a VM migrates live at a known rate", {}, async (sim) => {
  await migrate(sim, { limitMbit: 1_000 });
  expect(sim.logged(/qm /)).toEqual([
    "pve1: qm migrate 100 pve2 --online --with-local-disks --bwlimit 122070",
  ]);
  expect(stateOf(sim)).toBe("running on pve2");
});

scenario("a VM that cannot be asked to shut down is left alone at once", {}, async (sim) => {
  const paused = { exitCode: 255, stderr: "VM is paused - cannot shutdown" };
  sim.interceptors.push((line) => (line.includes("qm shutdown") ? paused : undefined));
  expect(await failureOf(sim)).toMatchObject({ likely: paused.stderr });
  expect(stateOf(sim)).toBe("running on pve1");
});

scenario("a start that reports a timeout counts if the VM runs", {}, async (sim) => {
  sim.interceptors.push((line) => {
    if (line !== "pve2: qm start 100") return undefined;
    startGuest(sim.node("pve2"), "100");
    return { exitCode: 255, stderr: "got timeout" };
  });
  await migrate(sim);
  expect(stateOf(sim)).toBe("running on pve2");
});

scenario("a migration that outlives its ssh connection is waited for", {}, async (sim) => {
  sim.interceptors.push((line) => {
    if (!line.includes("qm migrate")) return undefined;
    editConfig(sim, (text) => `lock: migrate\n${text}`);
    sim.clock.after(120_000, () => {
      editConfig(sim, (text) => text.replace("lock: migrate\n", ""));
      moveConfig(sim.node("pve1"), "100", "pve2");
    });
    return { exitCode: 255, stderr: "Connection closed" };
  });
  expect(await failureOf(sim)).toMatchObject(
    saying("is running on pve2, but its migration reported an error"),
  );
  expect(stateOf(sim)).toBe("running on pve2");
});

scenario("a guest is not started elsewhere when the target stops answering", {}, async (sim) => {
  sim.interceptors.push((line) => void (line === "pve2: qm start 100" && sim.partition("pve2")));
  expect(await failureOf(sim)).toMatchObject(saying("is on pve2 and may be off"));
  expect([steps(sim).at(-1), stateOf(sim)]).toEqual(["pve2: qm start 100", "off on pve2, recorded"]);
});

scenario(
  "a guest is not migrated back while it is unknown whether it runs on the target",
  {},
  async (sim) => {
    sim.interceptors.push((line) => (line === "pve2: qm status 100" ? { exitCode: 255 } : undefined));
    expect(await failureOf(sim)).toMatchObject(saying("is on pve2 and may be off"));
    expect(sim.logged(/qm migrate/)).toEqual(["pve1: qm migrate 100 pve2"]);
  },
);

scenario(
  "a guest whose initial sync would take long is not migrated by this run",
  { replicas: [] },
  async (sim) => {
    for (let count = 0; count < 2_000; count++) sim.write("100");
    await migrate(sim, { limitMbit: 1 });
    expect([stateOf(sim), sim.logged(/qm /)]).toEqual(["running on pve1", []]);
  },
);

scenario("a VM that a failed live migration left off is started again", {}, async (sim) => {
  sim.interceptors.push((line) => {
    if (!line.includes("--online")) return undefined;
    sim.node("pve1").running.delete("100");
    return { exitCode: 255, stderr: "migration aborted" };
  });
  expect(await failureOf(sim, { limitMbit: 1_000 })).toMatchObject(saying("is running on pve1"));
  expect(stateOf(sim)).toBe("running on pve1");
});

describe("a linked clone", () => {
  /** Only the volume's id says so. */
  const link = (sim: Simulator) =>
    editConfig(sim, (text) => text.replace(/^scsi0: local-zfs:(.*)$/m, "scsi0: local-zfs:base-9-disk-0/$1"));

  scenario("is reassigned after a last sync, and its job is reversed", {}, async (sim) => {
    link(sim);
    let write: string | undefined;
    sim.interceptors.push((line) => {
      if (line.includes("qm shutdown")) [write] = sim.write("100");
      return undefined;
    });
    await migrate(sim);
    expect([stateOf(sim), sim.logged(/qm migrate/), sim.whereIs(write).length]).toEqual([
      "running on pve2",
      [],
      2,
    ]);
    expect(sim.node("pve3").read(JOBS)).toContain("target pve1");
  });

  scenario("stays on its node if it is started again during that sync", {}, async (sim) => {
    link(sim);
    sim.interceptors.push((line) => {
      if (line.includes("pvesr run") && sim.runningOn("100").length === 0)
        startGuest(sim.node("pve1"), "100");
      return undefined;
    });
    expect(await failureOf(sim)).toMatchObject(saying("was not migrated to pve2, and is running on pve1"));
    expect(stateOf(sim)).toBe("running on pve1");
  });

  scenario("stays on its node if its disk has changed since that sync", {}, async (sim) => {
    link(sim);
    const disk = sim.node("pve1").volumes.get(`${POOL}/vm-100-disk-0`);
    sim.interceptors.push((line) => {
      if (disk && line.startsWith("pve1: zfs list") && sim.runningOn("100").length === 0)
        disk.data = [...disk.data, "late"];
      return undefined;
    });
    expect(await failureOf(sim)).toMatchObject({
      likely: expect.stringContaining("has changed since its last sync"),
    });
    expect(stateOf(sim)).toBe("running on pve1");
  });
});

describe("a guest that HA manages", () => {
  const STATUS = "/etc/pve/ha/manager_status";

  scenario(
    "is waited for while HA starts it slowly, and is never started or stopped past HA",
    { ha: true },
    async (sim) => {
      const isStarting = () => sim.runningOn("100")[0] === "pve2" && sim.clock.monotonic() < 300_000;
      sim.interceptors.push((line) => {
        if (line === "pve2: qm status 100" && isStarting()) return { stdout: "status: stopped\n" };
        const stdout = "quorum OK\nservice vm:100 (pve2, starting)\n";
        return line.endsWith("ha-manager status") && isStarting() ? { stdout } : undefined;
      });
      await migrate(sim);
      expect([stateOf(sim), sim.logged(/ (qm|ha-manager) /)]).toEqual([
        "running on pve2",
        ["pve3: ha-manager relocate vm:100 pve2"],
      ]);
    },
  );

  scenario(
    "is brought back to its old node if HA gives up on the target",
    { kind: "ct", ha: true },
    async (sim) => {
      cannotStartOn(sim, "pve2");
      expect(await failureOf(sim)).toMatchObject(saying("was not migrated to pve2, and is running on pve1"));
      expect(stateOf(sim)).toBe("running on pve1");
      expect(sim.node("pve3").read(STATUS)).toContain('"state":"started"');
    },
  );

  scenario("is left to HA if that relocates it back by itself", { kind: "ct", ha: true }, async (sim) => {
    cannotStartOn(sim, "pve2");
    // This is what `max_relocate` does instead of the error state, which nobody ever gets to see.
    for (const node of sim.nodes) {
      const write = node.write.bind(node);
      node.write = (path, text) =>
        write(
          path,
          path === STATUS ? text?.replace('"state":"error"', '"state":"relocate","target":"pve1"') : text,
        );
    }
    expect(await failureOf(sim)).toMatchObject(saying("was not migrated to pve2, and is running on pve1"));
    expect([stateOf(sim), sim.logged(/ha-manager set/)]).toEqual(["running on pve1", []]);
  });
});

scenario(
  "a VM whose live migration fails can be moved with a restart, as the error advises",
  {},
  async (sim) => {
    sim.interceptors.push((line) =>
      / migrate .*--online/.test(line) ? { exitCode: 255, stderr: "no" } : undefined,
    );
    expect(await failureOf(sim, { restart: false, limitMbit: 1_000 })).toMatchObject({
      fix: expect.stringContaining("tailmox migrate 100 pve2 --restart"),
    });
    await migrate(sim, { restart: true, limitMbit: 1_000 });
    expect(stateOf(sim)).toBe("running on pve2");
  },
);
