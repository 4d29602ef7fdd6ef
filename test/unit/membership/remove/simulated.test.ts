import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { type RemoveOptions, removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { addKeysAndNames, confirmsAfter, expectInOrder, expectRefusal, KEYS } from "../simulated.ts";

const remove =
  (node: string, options: Partial<RemoveOptions> = {}) =>
  (cluster: Cluster, ui: Ui) =>
    removeFromCluster(
      cluster,
      { node, yes: true, dryRun: false, acceptRisks: [], plane: undefined, ...options },
      ui,
    );

/** pve3 has failed with a replicated guest, one on shared storage, and one that only it has. */
async function failWithGuests(sim: Simulator): Promise<void> {
  addKeysAndNames(sim);
  await sim.addGuest("300", { on: "pve3", replicas: ["pve2"] });
  await sim.addGuest("301", { on: "pve3", disks: ["shared"] });
  await sim.addGuest("302", { on: "pve3" });
  sim.node("pve1").write("/etc/pve/user.cfg", "acl:1:/vms/302:a@pve:PVEAdmin:\n");
  await sim.crash("pve3");
}

function expectRemoved(sim: Simulator, sharedOn = "pve1"): void {
  const pve1 = sim.node("pve1");
  expect({
    nodes: pve1.db.nodeNames,
    directories: pve1.list("/etc/pve/nodes"),
    guests: Object.fromEntries([...pve1.db.guests].map(([id, { node }]) => [id, node])),
    mentions: [KEYS, "/etc/pve/replication.cfg", "/etc/pve/user.cfg"].filter((path) =>
      /pve3|30\d/.test(pve1.read(path) ?? ""),
    ),
    hosts: ["pve1", "pve2"].filter((name) => sim.node(name).read("/etc/hosts")?.includes("pve3")),
    running: ["300", "301"].flatMap((id) => sim.runningOn(id)),
    isQuorate: pve1.isQuorate,
  }).toEqual({
    nodes: ["pve1", "pve2"],
    directories: ["pve1", "pve2"],
    guests: { 300: "pve2", 301: sharedOn },
    mentions: [],
    hosts: [],
    running: [],
    isQuorate: true,
  });
}

test("a guest that has lost only a bind mount is kept, and the plan says what stops it", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("300", {
      on: "pve3",
      kind: "ct",
      replicas: ["pve2"],
      config: "mp0: /srv,mp=/srv,replicate=0\n",
    });
    await sim.crash("pve3");
    await sim.run("pve1", remove("pve3"));
    expect(sim.node("pve1").db.guests.get("300")?.node).toBe("pve2");
    expect(sim.output.join()).toContain(
      "container 300 needs changes before you start it on pve2: mp0 is a bind mount of /srv.",
    );
  }));

test("a failed node is removed under the lock and after a backup, and its directory goes last", () =>
  simulate({}, async (sim) => {
    await failWithGuests(sim);
    await sim.run("pve1", remove("pve3"));
    expectRemoved(sim);
    expectInOrder(sim.log, [
      /^pve1: systemd-run .*tailmox-join-lock/,
      /^pve1: tar /,
      /pvecm delnode pve3/,
      /^pve2: sync/,
      /mv .*300\.conf/,
      /write \/etc\/pve\/user\.cfg/,
      /write \/etc\/pve\/replication\.cfg/,
      /sed -i/,
      /write \/etc\/hosts/,
      /cp -r .*nodes\/pve3/,
      /rm -r -- \/etc\/pve\/nodes\/pve3/,
      /systemctl stop tailmox-join-lock/,
    ]);
  }));

test("a removal that is killed after any change is finished by a second run", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await failWithGuests(sim);
    await interrupted("pve1", remove("pve3"));
    // If only the lock was left, nothing of the node remains to be found.
    await sim
      .run("pve1", remove("pve3"))
      .catch((error: unknown) => expect(error).toMatchObject({ code: "E_NO_SUCH_NODE" }));
    expectRemoved(sim);
  });
  expect(kills).toBeGreaterThan(25);
});

test("HA is disarmed while the node list changes, and forgets a guest before that guest moves", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { ha: true, disks: ["shared"] });
    await sim.addGuest("300", { on: "pve3", disks: ["shared"] });
    await sim.crash("pve3");
    sim.node("pve1").write("/etc/pve/ha/groups.cfg", "group: a\n\tnodes pve1,pve3\n\n");
    await sim.run("pve1", remove("pve3"));
    expectInOrder(sim.log, [
      /disarm-ha/,
      /pvecm delnode/,
      / arm-ha/,
      /write \/etc\/pve\/ha\/groups/,
      /mv .*300\.conf/,
    ]);
  }));

test("HA recovers its guests before the removal begins", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("300", { on: "pve3", ha: true, disks: ["shared"] });
    await sim.crash("pve3");
    expect((await sim.run("pve1", remove("pve3"))).guests).toEqual([]);
    expect(sim.node("pve1").read("/etc/pve/ha/resources.cfg")).toContain("vm: 300");
  }));

test("the QDevice is removed too if a single node remains", () =>
  simulate({ nodes: 2, qdevice: true }, async (sim) => {
    await sim.crash("pve2");
    await sim.run("pve1", remove("pve2"));
    expect(sim.node("pve1").read(MASTER_CONF)).not.toMatch(/pve2|device/);
  }));

test("a removal that has had no effect is not reported as a success", () =>
  simulate({}, async (sim) => {
    await sim.crash("pve3");
    sim.interceptors.push((line) => (line.includes("pvecm delnode") ? {} : undefined));
    expect(await sim.run("pve1", remove("pve3")).catch((error: unknown) => error)).toMatchObject({
      code: "E_VERIFY_FAILED",
    });
  }));

describe("remove refuses", () => {
  const refused = (sim: Simulator, message: RegExp, ...args: Parameters<typeof remove>) =>
    expectRefusal(sim, () => sim.run("pve1", remove(...args)), message);

  test("a node that is online, whatever risk is accepted", () =>
    simulate({}, (sim) =>
      refused(sim, /it is online in the cluster/, "pve3", { acceptRisks: ["alive", "alone", "away"] }),
    ));

  test.each([
    ["ssh-keyscan", "100.64.0.3 ssh-ed25519 AAAA\n", /its SSH server responds/],
    [
      "ping",
      "64 bytes from 100.64.0.3: icmp_seq=2 ttl=64 time=20.0 ms\n3 packets transmitted, 1 received\n",
      /responds to ping/,
    ],
  ])("a node that answers %s, unless that risk is accepted", (program, stdout, message) =>
    simulate({}, async (sim) => {
      await sim.crash("pve3");
      sim.interceptors.push((line) => (line.startsWith(`pve1: ${program} `) ? { stdout } : undefined));
      await refused(sim, message, "pve3");
      expect((await sim.run("pve1", remove("pve3", { acceptRisks: ["alive"] }))).outcome).toBe("removed");
    }),
  );

  test("a node that has come back while the plan waited for consent", () =>
    simulate({}, async (sim) => {
      await failWithGuests(sim);
      const ask = confirmsAfter(() => sim.boot("pve3"));
      await expectRefusal(
        sim,
        () => sim.run("pve1", remove("pve3", { yes: false }), { ask }),
        /has come online/,
      );
    }));

  test("a node that has come back while HA was being disarmed", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { ha: true, disks: ["shared"] });
      await sim.crash("pve3");
      sim.interceptors.push((line) => void (line.includes("disarm-ha") && sim.node("pve3").boot()));
      expect(await sim.run("pve1", remove("pve3")).catch((error: unknown) => error)).toMatchObject({
        code: "E_NODE_ALIVE",
      });
      expect(sim.node("pve1").db.nodeNames).toContain("pve3");
      expectInOrder(sim.log, [/disarm-ha/, / arm-ha/]);
    }));

  test("to continue if the node list has changed since the plan", () =>
    simulate({}, async (sim) => {
      await sim.crash("pve3");
      const pve1 = sim.node("pve1");
      const ask = confirmsAfter(() =>
        pve1.write(MASTER_CONF, pve1.read(MASTER_CONF)?.replace("100.64.0.3", "100.64.0.9")),
      );
      await expectRefusal(
        sim,
        () => sim.run("pve1", remove("pve3", { yes: false }), { ask }),
        /nodes have changed/,
      );
    }));

  test("a plan that nobody has confirmed", () =>
    simulate({}, async (sim) => {
      await sim.crash("pve3");
      await refused(sim, /needs confirmation/, "pve3", { yes: false });
    }));

  test("while another node is offline too, unless that risk is accepted", () =>
    simulate({ nodes: 5 }, async (sim) => {
      await Promise.all([sim.crash("pve4"), sim.crash("pve5")]);
      await refused(sim, /pve4 is also offline/, "pve5");
      expect((await sim.run("pve1", remove("pve5", { acceptRisks: ["away"] }))).outcome).toBe("removed");
    }));

  test("on a minority of three, whatever risk is accepted", () =>
    simulate({}, async (sim) => {
      await sim.partition("pve1");
      await refused(sim, /no quorum/, "pve3", { acceptRisks: ["alive", "alone", "away"] });
    }));

  test("on the remaining node of two, unless the other is confirmed to be off", () =>
    simulate({ nodes: 2 }, async (sim) => {
      await sim.crash("pve2");
      await refused(sim, /must lower the expected votes/, "pve2");
      await sim.run("pve1", remove("pve2", { acceptRisks: ["alone"] }));
      expect(sim.node("pve1").isQuorate).toBe(true);
    }));
});

test("HA is armed after a second run, wherever the first two were killed", async () => {
  await killAtEachChange({}, async (sim, interrupted) => {
    await failWithGuests(sim);
    await sim.addGuest("100", { ha: true });
    const isRemoved = () => !sim.node("pve1").db.nodeNames.includes("pve3");
    // The first run ends while it has HA disarmed.
    await sim.run("pve1", (cluster, ui) => {
      const { promise: killed, resolve } = Promise.withResolvers<void>();
      sim.interceptors.push((line) => {
        if (isRemoved() && line.includes("crm-command arm-ha") && sim.interceptors.pop()) {
          resolve();
          return { exitCode: 1, stderr: "killed" };
        }
        return undefined;
      });
      return Promise.race([killed, remove("pve3")(cluster, ui)]);
    });
    await interrupted("pve1", remove("pve3"));
    await sim
      .run("pve1", remove("pve3"))
      .catch((error: unknown) => expect(error).toMatchObject({ code: "E_NO_SUCH_NODE" }));

    expect((await sim.run("pve1", ({ ha }) => ha.status())).fencing).toBe("armed");
  });
});

test("whichever command fails, a removal finishes and keeps the guests that can be kept", () =>
  failEachCommand(
    {},
    async (sim, disturbed) => {
      await failWithGuests(sim);
      const run = () => sim.run("pve1", remove("pve3"));
      if (!(await disturbed(run)))
        await run().catch((error: unknown) => expect(error).toMatchObject({ code: "E_NO_SUCH_NODE" }));
      // That warning leaves the file to the owner.
      if (sim.warned.includes("hosts file")) sim.node("pve2").write("/etc/hosts", "");
      // If pve1 could not be assessed, the guest on shared storage goes to pve2.
      expectRemoved(sim, expect.stringMatching(/^pve[12]$/));
    },
    { always: /^fails at run 1 of pve2: access \/etc\/hosts/ },
  ));
