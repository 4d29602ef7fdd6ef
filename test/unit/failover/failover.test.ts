import { describe, expect, test } from "bun:test";
import { LOST_LOG } from "../../../src/host/pve-database.ts";
import { HA_MEMORY } from "../../../src/pve/ha/memory.ts";
import { splitCorosync } from "../../sim/programs/cluster-split.ts";
import { HA_RESOURCES } from "../../sim/programs/ha.ts";
import { type GuestSpec, killAtEachChange, simulate } from "../../sim/simulator.ts";
import {
  before,
  disabledJobs,
  errorOf,
  expectOrder,
  expectRefusal,
  failing,
  failover,
  failPve1,
  records,
  rejectLogins,
  user,
} from "./on-simulator.ts";

const SHARED: GuestSpec = { disks: ["shared"], replicas: [] };

describe("consent", () => {
  test("a dry run changes nothing, and needs no confirmation that the node is off", () =>
    simulate({ nodes: 2 }, async (sim) => {
      await failPve1(sim);
      const result = await sim.run("pve2", failover({ dryRun: true }));
      expect(result).toMatchObject({
        outcome: "dry run",
        alone: true,
        guests: [{ guest: "100", on: "pve2" }],
      });
      expect(sim.logged(/pvecm|mv|qm|write .etc/)).toEqual([]);
    }));

  test("without --yes and without a terminal, the plan is not applied", () =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      await expectRefusal(sim, "E_NOT_AGREED", "pve2", failover({ yes: false }));
    }));

  describe.each([
    ["forcing quorum", 2, {}],
    ["a guest on shared storage", 3, SHARED],
    ["a guest with one disk on shared storage", 3, { disks: ["local-zfs", "shared"] } satisfies GuestSpec],
  ])("%s", (_, nodes, spec) => {
    test("is refused until someone has confirmed that the node is off", () =>
      simulate({ nodes }, async (sim) => {
        await failPve1(sim, spec);
        await expectRefusal(sim, "E_RISK", "pve2", failover());
        await expectRefusal(sim, "E_RISK", "pve2", failover(), { ask: user(true) });
        await expectRefusal(sim, "E_RISK", "pve2", failover({ acceptRisks: ["alive", "memory"] }));
        await expectRefusal(sim, "E_RISK", "pve2", failover({ yes: false }), { ask: user(false) });
      }));

    test.each([
      ["--accept-risk node-is-off", { acceptRisks: ["alone"] }],
      ["a typed yes", { yes: false }],
    ])("is allowed with %s", (_, options) =>
      simulate({ nodes }, async (sim) => {
        await failPve1(sim, spec);
        await sim.run("pve2", failover(options), { ask: user(true) });
        expect(sim.runningOn("100")).toHaveLength(1);
      }),
    );
  });

  test("quorum is not forced for the sake of an earlier failover without that confirmation", () =>
    simulate({ nodes: 2 }, async (sim) => {
      await failPve1(sim);
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      await sim.wait(40_000);
      await sim.crash("pve2");
      await sim.boot("pve2");
      await expectRefusal(sim, "E_RISK", "pve2", failover());
    }));

  test.each([
    ["the failed node answers a ping", 3, "100.64.0.1"],
    ["the failed node answers a ping, and quorum has to be forced", 2, "100.64.0.1"],
    ["another missing node answers a ping", 4, "100.64.0.4"],
  ])("a failover needs --accept-risk alive if %s", (_, nodes, address) =>
    simulate({ nodes }, async (sim) => {
      await failPve1(sim);
      if (nodes === 4) await sim.crash("pve4");
      const stdout = `64 bytes from ${address}: icmp_seq=2 ttl=64 time=2.0 ms\n3 packets transmitted, 1 received\n`;
      sim.interceptors.push((line) =>
        /: ping/.test(line) && line.endsWith(address) ? { stdout } : undefined,
      );
      await expectRefusal(sim, "E_NODE_ALIVE", "pve2", failover({ acceptRisks: ["alone"] }));
      await sim.run("pve2", failover({ acceptRisks: ["alone", "alive"] }));
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }),
  );
});

describe("refusals", () => {
  const ALL_RISKS = { acceptRisks: ["alone", "alive"] };

  test.each([
    ["the node that it runs on", "pve2", "E_OWN_NODE"],
    ["an unknown node", "pve9", "E_NO_SUCH_NODE"],
    ["a node that is online", "pve1", "E_NODE_ALIVE"],
  ])("it does not fail over %s", (_, node, code) =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await expectRefusal(sim, code, "pve2", failover({ node, ...ALL_RISKS }));
    }),
  );

  test("it does not fail over a guest of another node", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("300", { on: "pve3", replicas: ["pve2"] });
      await failPve1(sim);
      await expectRefusal(sim, "E_COPY_GUEST", "pve2", failover({ guests: ["300"] }));
    }));

  test("it does not run on an isolated node while another partition has quorum", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      splitCorosync(sim, ["pve1", "pve3"], ["pve2"]);
      sim.node("pve2").expectedVotes = undefined;
      await expectRefusal(sim, "E_NODE_ALIVE", "pve2", failover(ALL_RISKS));
    }));

  test("it does not plan a failover on a node that seems to have been removed", () =>
    simulate({ nodes: 2 }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      rejectLogins(sim, "pve1");
      await expectRefusal(sim, "E_NODE_ALIVE", "pve2", failover({ dryRun: true }));
    }));

  test("it does not run while pmxcfs is writing to a deleted log", () =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      failing(sim, /pve-database.sh .* ask/s, LOST_LOG);
      await expectRefusal(sim, "E_COMMAND_FAILED", "pve2", failover());
    }));

  test.each([
    ["has no replica", { replicas: [] }, "has no replica of local-zfs:vm-100-disk-0"],
    ["needs more memory than is free", { config: "memory: 64000\n" }, "--accept-risk memory"],
  ])("a guest that %s stays where it is", (_, spec, why) =>
    simulate({}, async (sim) => {
      await failPve1(sim, spec);
      const result = await sim.run("pve2", failover());
      expect(result).toMatchObject({
        outcome: "nothing to do",
        left: [{ why: expect.stringContaining(why) }],
      });
    }),
  );

  test("a node that returns before the reassignment keeps its guests, and their jobs resume", () =>
    simulate({}, async (sim) => {
      const write = await failPve1(sim);
      before(sim, /systemctl start tailmox-takeover/, () => {
        sim.node("pve1").boot();
        sim.formRings();
      });
      // The exit status of a refusal would claim that nothing was changed.
      const error = await errorOf(sim.run("pve2", failover()));
      expect(error).toMatchObject({ exitCode: 5, message: expect.stringContaining("pve1 is back") });
      await sim.wait(120_000);
      expect([sim.runningOn("100"), records(sim), disabledJobs(sim)]).toEqual([["pve1"], [], []]);
      expect(sim.whereIs(write)).toContain("pve1:vm-100-disk-0");
    }));
});

describe("the order of the steps", () => {
  test("the record, the disabled jobs and the service are on disk before the guest moves, and it is pinned before it starts", () =>
    simulate({}, async (sim) => {
      await failPve1(sim, { replicas: ["pve3"] });
      const durable = (path: string) => sim.node("pve3").durable.files.get(path);
      const seen: unknown[] = [];
      before(sim, /mv -T/, () => seen.push(durable("/etc/pve/replication.cfg")?.includes("disable")));
      before(sim, /qm start/, () =>
        seen.push(durable("/etc/pve/nodes/pve3/qemu-server/100.conf") !== undefined),
      );
      await sim.run("pve2", failover());

      expect(seen).toEqual([true, true]);
      expectOrder(
        sim,
        /systemctl start tailmox-takeover/,
        /write .*takeovers.json/,
        /write .*replication.cfg/,
        /mv -T/,
        /pve3: .*pvesm import/,
        /pve3: qm start 100/,
      );
      expectOrder(sim, /pve3: zfs hold|pve3: \(protect.sh holds/, /pve3: qm start 100/);
      expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve3"], ["100-0"]]);
    }));

  test("the replica is pinned before the start, and only this node's protection is installed before it", () =>
    simulate({ isProtected: false }, async (sim) => {
      await failPve1(sim);
      await sim.run("pve2", failover());
      expectOrder(
        sim,
        /pve2: systemctl restart tailmox-protect/,
        /pve2: zfs hold|pve2: \(protect.sh holds/,
        /qm start 100/,
        /pve3: systemctl restart tailmox-protect/,
      );
    }));

  test("a running service is asked to give way before the records are rewritten, and is not restarted", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("101", { replicas: ["pve2"] });
      await failPve1(sim);
      await sim.run("pve2", failover({ guests: ["101"] }));
      sim.log.length = 0;
      await sim.run("pve2", failover());
      expectOrder(sim, /write .*failover-run/, /write .*failover-request/, /write .*takeovers.json/);
      expect(sim.logged(/(?:stop|restart) tailmox-takeover/)).toEqual([]);
    }));

  test("no guest moves if its job cannot be disabled", () =>
    simulate({}, async (sim) => {
      await failPve1(sim);
      sim.interceptors.push((line) =>
        /change-pve.pl/.test(line) && records(sim).length > 0 ? { exitCode: 1 } : undefined,
      );
      expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ exitCode: 5 });
      expect(sim.logged(/mv -T|qm start/)).toEqual([]);
    }));

  test("guests start in boot order, and one that fails neither stops the others nor is forgotten", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("101", {
        replicas: ["pve2"],
        config: "startup: order=1\nlock: backup\n",
        running: false,
      });
      await sim.addGuest("102", { replicas: ["pve2"], kind: "ct", config: "startup: order=2\n" });
      await failPve1(sim);
      sim.interceptors.push((line) =>
        sim.runningOn("100").length === 0 && /pct start/.test(line) ? {} : undefined,
      );
      expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_GUEST_FAILED" });
      expectOrder(sim, /qm unlock 101/, /qm start 101/, /pct start 102/, /qm start 100/);

      await sim.run("pve2", failover());
      expect(sim.runningOn("102")).toEqual(["pve2"]);
    }));
});

describe("guests that HA manages", () => {
  test.each([true, false])(
    "a frozen one is taken from HA, started, and given back (was running: %p)",
    (running) =>
      simulate({}, async (sim) => {
        await failPve1(sim, { ha: true, running });
        let memory: string | undefined;
        before(sim, /mv -T/, () => {
          memory = sim.node("pve2").read(HA_MEMORY);
        });
        await sim.run("pve2", failover({ guests: ["100"] }));
        await sim.wait(30_000);
        expect(memory).not.toContain("vm:100");
        expect(sim.runningOn("100")).toEqual(["pve2"]);
        expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
      }),
  );

  test("a frozen one is not moved for as long as HA has not forgotten it", () =>
    simulate({}, async (sim) => {
      await failPve1(sim, { ha: true });
      const node = sim.node("pve2");
      // A disarmed master ignores the request.
      const disarm = () => node.write(HA_MEMORY, node.read(HA_MEMORY)?.replace("{", '{"disarm":{},'));
      before(sim, /start tailmox-takeover/, disarm);
      expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_GUEST_FAILED" });
      expect(sim.logged(/mv -T/)).toEqual([]);
    }));

  test("one that HA is going to recover is left to HA, with its job disabled", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2", "pve3"], ha: true });
      await sim.crash("pve1");
      expect(await sim.run("pve2", failover())).toMatchObject({ guests: [], byHa: ["100"] });
      expect([sim.logged(/mv -T|qm start/), disabledJobs(sim)]).toEqual([[], ["100-0", "100-1"]]);
    }));

  test.each([
    ["error", {}, { guests: [{ guest: "100" }], left: [] }],
    ["freeze", { disarm: {} }, { guests: [], left: [{ why: expect.stringContaining("HA is disarmed") }] }],
  ])("one in state %s, with %j, is never left to HA", (state, more, expected) =>
    simulate({}, async (sim) => {
      await failPve1(sim, { ha: true });
      const status = { node_status: {}, service_status: { "vm:100": { node: "pve1", state } }, ...more };
      sim.node("pve2").write(HA_MEMORY, JSON.stringify(status));
      expect(await sim.run("pve2", failover())).toMatchObject({ byHa: [], ...expected });
    }),
  );
});

test.each([
  ["two nodes", 2, false],
  ["three nodes and a guest that HA has frozen", 3, true],
])(
  "with %s, a second run finishes a failover that was killed at any change, and no write is lost",
  async (_, nodes, ha) => {
    const kills = await killAtEachChange({ nodes }, async (sim, interrupted) => {
      const write = await failPve1(sim, { ha });
      await interrupted("pve2", failover({ acceptRisks: ["alone"] }));
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], ["100-0"]]);
      if (ha) expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");

      await sim.boot("pve1");
      await sim.wait(40_000);
      await sim.runJob("100-0");
      expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve2:kept-100-/)]);
    });
    expect(kills).toBeGreaterThan(10);
  },
);
