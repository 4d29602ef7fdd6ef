import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { problemsOf } from "../../../../src/errors.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { addQdevice } from "../../../../src/membership/qdevice/qdevice.ts";
import { HA_NOTE } from "../../../../src/pve/ha/disarm.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { addQdeviceHost, installPackage } from "../../../sim/programs/qdevice.ts";
import { killAtEachChange, type Layout, type Simulator, simulate } from "../../../sim/simulator.ts";
import { errorOf, failing } from "../../failover/on-simulator.ts";
import { confirmsAfter, expectInOrder, expectRefusal, when } from "../simulated.ts";

const PAIR = { nodes: 2, standalone: 1, isProtected: false };
const EDIT = /write \/etc\/pve\/corosync\.conf/;

type Options = Partial<Parameters<typeof addQdevice>[2]>;

const add =
  (options: Options = {}, name = "pve3") =>
  (cluster: Cluster, ui: Ui) => {
    const there = cluster.connect({ name, address: name, key: { type: "ssh-ed25519", key: "AAAA" } });
    const defaults = { yes: true, dryRun: false, address: undefined, acceptRisks: [] };
    return addQdevice(cluster, there, { ...defaults, ...options }, ui);
  };

/** The last host is the QDevice host. */
const on =
  (body: (sim: Simulator, qnetd: ReturnType<typeof addQdeviceHost>) => Promise<void>, layout: Layout = {}) =>
  () =>
    simulate({ ...PAIR, ...layout }, (sim) => body(sim, addQdeviceHost(sim, `pve${sim.nodes.length}`)));

function expectVoting(sim: Simulator): void {
  for (const name of ["pve1", "pve2"])
    expect(sim.node(name).votes).toEqual({ present: 3, expected: 3, device: true });
}

test.each([
  ["beside a node", [["pve1"], ["pve2", "pve3"]], false, "site2"],
  ["that is a guest", [["pve1"], ["pve2"], ["pve3"]], true, "site2"],
  ["at a third site", [["pve1"], ["pve2"], ["pve3"]], false, "site3"],
  ["at the only site", [], false, "site1"],
])("a host %s gets its site, with a warning if its vote fails with one half", (_, sites, isGuest, site) =>
  on(
    async (sim, { mac }) => {
      if (isGuest) await sim.addGuest("200", { on: "pve2", config: `net0: virtio=${mac},bridge=vmbr0\n` });
      expect((await sim.run("pve1", add({ acceptRisks: ["guest"] }))).outcome).toBe("added");
      expect(sim.output.some((line) => line.startsWith("!! pve3 is at the same site"))).toBe(
        site === "site2",
      );
      expect((await sim.run("pve1", (cluster) => cluster.sites())).qdevice?.site).toBe(site);
    },
    { sites },
  )(),
);

test(
  "the certificates are on all nodes before corosync.conf changes, and the daemons start while HA is disarmed",
  on(async (sim) => {
    await sim.addGuest("100", { ha: true, disks: ["shared"] });
    expect(await sim.run("pve2", add())).toMatchObject({ outcome: "added", address: "100.64.0.3" });
    expectInOrder(sim.log, [
      /^pve1: systemd-run .*join-lock/,
      /^pve2: tar /,
      /^pve3: env .* install .* corosync-qnetd/,
      /^pve3: systemctl enable --now corosync-qnetd/,
      /^pve1: corosync-qdevice-net-certutil -m/,
      /disarm-ha/,
      EDIT,
      /^pve1: sync .*\/etc\/corosync/,
      /^pve1: systemctl enable corosync-qdevice/,
      /^pve1: systemctl restart corosync-qdevice/,
      / arm-ha/,
    ]);
    expectVoting(sim);
    await sim.crash("pve1");
    expect(sim.node("pve2").isQuorate).toBe(true);
  }),
);

test(
  "a dry run and a second run change nothing",
  on(async (sim) => {
    expect((await sim.run("pve1", add({ dryRun: true }))).outcome).toBe("dry run");
    expect(sim.logged(/./)).toEqual([]);
    await sim.run("pve1", add());
    sim.log.length = 0;
    expect((await sim.run("pve2", add())).outcome).toBe("nothing to do");
    expect(sim.logged(/./)).toEqual([]);
  }),
);

test(
  "a corosync-qnetd that is installed but stopped is started",
  on(async (sim, { host }) => {
    for (const node of sim.nodes) installPackage(node, node === host ? "corosync-qnetd" : "corosync-qdevice");
    await sim.run("pve1", add());
    expect(sim.logged(/apt-get/)).toEqual([]);
    expectVoting(sim);
  }),
);

test("a run that is killed after any change costs no quorum, and is finished by a second one", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    addQdeviceHost(sim, "pve3");
    await sim.addGuest("100", { ha: true, disks: ["shared"] });
    await interrupted("pve1", add());
    expect(sim.node("pve2").canWrite).toBe(true);
    await sim.run("pve2", add());
    expectVoting(sim);
    // Once the vote arrives, a second run has nothing to do, and the first one's service arms HA.
    if (sim.node("pve1").read(HA_NOTE) !== undefined)
      expect(sim.node("pve1").read("/etc/systemd/system/tailmox-arm-ha.service")).toContain("arm-ha");
  });
  expect(kills).toBeGreaterThan(50);
});

describe("corosync.conf", () => {
  const failure = (sim: Simulator, name = "pve3") => sim.run("pve1", add({}, name)).catch((error) => error);

  test(
    "is restored if the vote does not reach every node",
    on(async (sim, qnetd) => {
      await sim.addGuest("100", { ha: true, disks: ["shared"] });
      when(sim, /disarm-ha/, () =>
        Object.assign(qnetd, { isBlocked: ({ name }: { name: string }) => name === "pve2" }),
      );
      expect((await failure(sim)).message).toMatch(/did not reach pve2; the change was rolled back/);
      expect(sim.node("pve1").read(MASTER_CONF)).not.toContain("device");
      expect(sim.node("pve1").read(HA_NOTE)).toBeUndefined();
      expect(sim.nodes.flatMap((node) => node.find("/etc/corosync/qdevice"))).toEqual([]);
    }),
  );

  test(
    "keeps the QDevice if a node fails before it reports the vote, because the other one now depends on it",
    on(async (sim) => {
      when(sim, /^pve2: corosync-quorumtool/, () => sim.node("pve2").crash(), /restart corosync-qdevice/);
      expect(await failure(sim)).toMatchObject({ code: "E_CLUSTER_NOT_WHOLE" });
      expect(sim.node("pve1").isQuorate).toBe(true);
    }),
  );

  test(
    "is not changed if a node fails while HA is being disarmed",
    on(
      async (sim) => {
        await sim.addGuest("100", { ha: true, disks: ["shared"] });
        when(sim, /disarm-ha/, () => sim.node("pve4").crash());
        expect(await failure(sim, "pve5")).toMatchObject({ code: "E_CLUSTER_NOT_WHOLE" });
        expect(sim.logged(EDIT)).toEqual([]);
      },
      { nodes: 4 },
    ),
  );

  test.each([
    ["a package cannot be installed", /^pve2: env .* install/, "E_VOTE"],
    ["corosync-qnetd does not start", /^pve3: systemctl enable/, "E_VOTE"],
    ["a certificate cannot be imported", /^pve2: .*certutil -m/, "E_VOTE"],
    ["HA cannot be disarmed", /disarm-ha/, "E_HA_ARMED"],
  ])("is not changed if %s", (_, command, code) =>
    on(async (sim) => {
      await sim.addGuest("100", { ha: true, disks: ["shared"] });
      sim.interceptors.push((line) => (command.test(line) ? { exitCode: 1, stderr: "no" } : undefined));
      expect(await failure(sim)).toMatchObject({ code });
      expect(sim.logged(EDIT)).toEqual([]);
    })(),
  );

  test(
    "is not changed if the port is closed once corosync-qnetd has started",
    on(async (sim, qnetd) => {
      when(sim, /enable --now corosync-qnetd/, () => Object.assign(qnetd, { isBlocked: () => true }));
      expect(await failure(sim)).toMatchObject({ code: "E_VOTE_PORT" });
      expect(sim.logged(EDIT)).toEqual([]);
    }),
  );
});

describe("a QDevice is refused", () => {
  const refused = async (sim: Simulator, message: RegExp, work = add(), options = {}) => {
    await expectRefusal(sim, () => sim.run("pve1", work, options), message);
    expect(sim.logged(/apt-get/)).toEqual([]);
  };

  test(
    "for an odd number of nodes",
    on((sim) => refused(sim, /3 nodes and does not need/, add({}, "pve4")), { nodes: 3 }),
  );

  test(
    "on a standalone host",
    on((sim) => refused(sim, /pve1 is not in a cluster/, add({}, "pve2")), { nodes: 0, standalone: 2 }),
  );

  test(
    "while a node is offline",
    on(
      async (sim) => {
        await sim.crash("pve2");
        await refused(sim, /pve2 is offline/, add({}, "pve5"));
      },
      { nodes: 4 },
    ),
  );

  test(
    "while there is another one",
    on((sim) => refused(sim, /already has a QDevice, at 100.64.0.99/), { qdevice: true }),
  );

  test(
    "if corosync.conf has its own rule for quorum",
    on((sim) => {
      const pve1 = sim.node("pve1");
      pve1.write(MASTER_CONF, pve1.read(MASTER_CONF)?.replace("quorum {\n", "quorum {\n  two_node: 1\n"));
      return refused(sim, /the quorum section sets two_node/);
    }),
  );

  test(
    "on a node",
    on((sim) => refused(sim, /pve2 is a node of/, add({}, "pve2"))),
  );

  test(
    "on a host with the nodes' tag",
    on((sim, qnetd) => {
      qnetd.tags = ["tag:tailmox"];
      return refused(sim, /has the tag/);
    }),
  );

  test(
    "on a host with the nodes' tag, if that is not the default one",
    on((sim, qnetd) => {
      qnetd.tags = ["tag:pve"];
      const stdout = JSON.stringify({
        Version: "1.90.1",
        BackendState: "Running",
        Self: { Tags: ["tag:pve"] },
      });
      sim.interceptors.unshift((line) =>
        line.startsWith("pve1: tailscale status") ? { stdout } : undefined,
      );
      return refused(sim, /has the tag tag:pve/);
    }),
  );

  test(
    "on a host without apt",
    on((sim) => {
      sim.interceptors.push((line) => (line === "pve3: dpkg-query -W apt" ? { exitCode: 127 } : undefined));
      return refused(sim, /does not have apt/);
    }),
  );

  test(
    "on a host without a tailnet address, unless its address is given",
    on(async (sim) => {
      sim.interceptors.push((line) => (line.startsWith("pve3: tailscale") ? { exitCode: 127 } : undefined));
      await refused(sim, /has no tailnet address/);
      expect((await sim.run("pve1", add({ address: "192.168.1.13" }))).address).toBe("192.168.1.13");
    }),
  );

  test(
    "on a guest of the cluster, unless that risk is accepted",
    on(async (sim, { mac }) => {
      await sim.addGuest("200", { on: "pve2", config: `net0: virtio=${mac.toUpperCase()},bridge=vmbr0\n` });
      await refused(sim, /is guest 200 of this cluster/);
      expect((await sim.run("pve1", add({ acceptRisks: ["guest"] }))).outcome).toBe("added");
    }),
  );

  test(
    "if one node cannot reach its port",
    on((sim, qnetd) => {
      qnetd.isBlocked = ({ name }) => name === "pve2";
      return refused(sim, /TCP 5403 .* cannot be reached from pve2/);
    }),
  );

  test(
    "without consent",
    on((sim) => refused(sim, /needs confirmation/, add({ yes: false }))),
  );

  test(
    "if a node has failed while the plan waited for consent",
    on(
      (sim) => {
        const ask = confirmsAfter(() => sim.crash("pve4"));
        return refused(sim, /pve4 is offline/, add({ yes: false }, "pve5"), { ask });
      },
      { nodes: 4 },
    ),
  );

  test(
    "if the node list has changed since the plan",
    on((sim) => {
      const pve1 = sim.node("pve1");
      const ask = confirmsAfter(() =>
        pve1.write(MASTER_CONF, pve1.read(MASTER_CONF)?.replace("100.64.0.2", "100.64.0.9")),
      );
      return refused(sim, /nodes have changed/, add({ yes: false }), { ask });
    }),
  );
});

test("whichever command fails, adding a QDevice keeps the quorum and finishes", () =>
  failEachCommand(PAIR, async (sim, disturbed) => {
    addQdeviceHost(sim, "pve3");
    await sim.addGuest("100", { ha: true, disks: ["shared"] });
    const run = () => sim.run("pve1", add());
    const isDone = await disturbed(run);
    expect(sim.node("pve2").canWrite).toBe(true);
    if (!isDone) await run();
    expectVoting(sim);
    expectInOrder(sim.log, [/disarm-ha/, EDIT]);
  }));

describe("with a primary site", () => {
  test(
    "the QDevice replaces the second vote",
    on(
      async (sim) => {
        expect((await sim.run("pve1", add())).votes.after.expected).toBe(3);
        expectVoting(sim);
      },
      { primary: "pve1" },
    ),
  );

  test(
    "a QDevice that gives no vote leaves the primary site as it was",
    on(
      async (sim, qnetd) => {
        when(sim, /systemctl enable corosync-qdevice/, () => Object.assign(qnetd, { isBlocked: () => true }));
        expect(await sim.run("pve1", add()).catch((error) => error.message)).toContain("rolled back");
        await sim.crash("pve2");
        expect(sim.node("pve1").votes).toEqual({ present: 2, expected: 3, device: false });
      },
      { primary: "pve1" },
    ),
  );

  test(
    "the second vote does not come back beside a QDevice that has stayed in corosync.conf",
    on(
      async (sim) => {
        failing(sim, /systemctl enable corosync-qdevice/);
        await errorOf(sim.run("pve1", add()));
        expect(sim.node("pve1").votes).toMatchObject({ expected: 3, device: true });
      },
      { primary: "pve1" },
    ),
  );

  test(
    "the owner is told if the second vote cannot be given back",
    on(
      async (sim, qnetd) => {
        when(sim, /systemctl enable corosync-qdevice/, () => {
          Object.assign(qnetd, { isBlocked: () => true });
          failing(sim, /^pve2: sync/);
        });
        const problems = await sim.run("pve1", add()).then(() => [], problemsOf);
        expect(problems.at(-1)?.fix).toContain("tailmox config set primary-site pve1");
      },
      { primary: "pve1" },
    ),
  );
});
